//! Containers with an address of their own: after a boot their engine may have given it to another one.

/// A container in one of its networks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// Its name.
    pub container: String,
    /// The network's name.
    pub network: String,
    /// The address it asks for.
    pub fixed: Option<String>,
    /// The address it has, while it runs.
    pub address: Option<String>,
}

/// Who has the address that `container` asks for, and does with any other.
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
