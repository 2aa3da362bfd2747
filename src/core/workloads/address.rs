//! Detects IP address conflicts between containers. After a boot, an engine may assign one
//! container's static address to another container, and the first one then cannot start.

/// A container's connection to one network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub container: String,
    pub network: String,
    /// The static IP address that the container is configured with, if any.
    pub fixed: Option<String>,
    /// The container's current IP address. `None` unless the container is running.
    pub address: Option<String>,
}

/// Returns the name of the container that occupies the static address of `container`, provided that
/// the occupant has no static address itself and can therefore move.
#[must_use]
pub fn holder<'a>(places: &'a [Place], container: &str) -> Option<&'a str> {
    let wanted =
        places.iter().filter(|place| place.container == container && place.fixed.is_some());
    let holds = |wanted: &Place| {
        places.iter().find(|other| {
            other.container != container
                && other.network == wanted.network
                && other.fixed.is_none()
                && other.address == wanted.fixed
        })
    };
    wanted.filter_map(holds).map(|other| other.container.as_str()).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_asks_for_no_address_is_in_anothers_place() {
        let place = |container: &str, network: &str, fixed: Option<&str>, address: Option<&str>| {
            let [container, network] = [container, network].map(str::to_owned);
            let [fixed, address] = [fixed, address].map(|text| text.map(str::to_owned));
            Place { container, network, fixed, address }
        };
        let (first, second) = (Some("10.0.0.3"), Some("10.0.0.4"));
        let wants = place("dns", "lan", first, None);
        for (other, expected) in [
            (place("web", "lan", None, first), Some("web")),
            (place("web", "lan", None, second), None),
            (place("web", "lan", first, first), None),
            (place("web", "other", None, first), None),
        ] {
            assert_eq!(holder(&[wants.clone(), other.clone()], "dns"), expected, "{other:?}");
        }
        let free = [place("dns", "lan", None, None), place("web", "lan", None, None)];
        assert_eq!(holder(&free, "dns"), None);
    }
}
