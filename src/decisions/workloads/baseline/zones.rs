//! Finds the zones that the machine's name server may serve. Only those for which it answers become facts.

/// The configuration of BIND, NSD and Knot.
pub const ZONE_CONFIGURATION: [&str; 5] = [
    "etc/bind/named.conf",
    "etc/bind/named.conf.local",
    "etc/nsd/nsd.conf",
    "etc/nsd/nsd.conf.d",
    "etc/knot/knot.conf",
];
const MAX_ZONES: usize = 16;

/// Returns the first zones that the `lines` of [`ZONE_CONFIGURATION`] name.
#[must_use]
pub fn find_zones(lines: &[String]) -> Vec<String> {
    let zone = |line: &String| {
        let mut words = line.split([' ', '\t', '"', '{']).filter(|word| !["", "-"].contains(word));
        words.next().filter(|key| ["zone", "name:", "domain:"].contains(key))?;
        let name = words.next()?.trim_end_matches('.');
        let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        (is_name && !name.is_empty()).then(|| name.to_owned())
    };
    lines.iter().filter_map(zone).take(MAX_ZONES).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_is_found_in_each_servers_notation() {
        for (line, expected) in [
            (r#"zone "shop.test" IN { type master; };"#, Some("shop.test")),
            (r#"name: "shop.test.""#, Some("shop.test")),
            ("- domain: shop.test", Some("shop.test")),
            (r#"zone "." { type hint; };"#, None),
            (r#"//zone "shop.test" {"#, None),
            ("zone:", None),
        ] {
            assert_eq!(find_zones(&[line.to_owned()]).first().map(String::as_str), expected);
        }
    }
}
