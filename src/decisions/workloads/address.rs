//! Detects IP address conflicts between containers. After a boot, an engine may assign one
//! container's static address to another container, and the first one then cannot start.

/// A container's connection to one network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerNetworkAttachment {
    pub container: String,
    pub network: String,
    /// The static IP address that the container is configured with, if any.
    pub static_address: Option<String>,
    /// The container's current IP address. `None` unless the container is running.
    pub address: Option<String>,
}

/// Returns the name of the container that occupies the static address of `container`, provided that
/// the occupant has no static address itself and can therefore move.
#[must_use]
pub fn find_container_occupying_address<'a>(
    attachments: &'a [ContainerNetworkAttachment],
    container: &str,
) -> Option<&'a str> {
    let wanted = attachments
        .iter()
        .filter(|place| place.container == container && place.static_address.is_some());
    let holds = |wanted: &ContainerNetworkAttachment| {
        attachments.iter().find(|other| {
            other.container != container
                && other.network == wanted.network
                && other.static_address.is_none()
                && other.address == wanted.static_address
        })
    };
    wanted.filter_map(holds).map(|other| other.container.as_str()).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_container_without_a_static_address_counts_as_holder() {
        let attachment =
            |container: &str, network: &str, fixed: Option<&str>, address: Option<&str>| {
                let [container, network] = [container, network].map(str::to_owned);
                let [fixed, address] = [fixed, address].map(|text| text.map(str::to_owned));
                ContainerNetworkAttachment { container, network, static_address: fixed, address }
            };
        let (first, second) = (Some("10.0.0.3"), Some("10.0.0.4"));
        let wants = attachment("dns", "lan", first, None);
        for (other, expected) in [
            (attachment("web", "lan", None, first), Some("web")),
            (attachment("web", "lan", None, second), None),
            (attachment("web", "lan", first, first), None),
            (attachment("web", "other", None, first), None),
        ] {
            assert_eq!(
                find_container_occupying_address(&[wants.clone(), other.clone()], "dns"),
                expected,
                "{other:?}"
            );
        }
        let free = [attachment("dns", "lan", None, None), attachment("web", "lan", None, None)];
        assert_eq!(find_container_occupying_address(&free, "dns"), None);
    }
}
