//! Parses and queries apt's configuration options (apt.conf(5)), which include those of
//! unattended-upgrades.

use std::str;

/// The name and value of each apt option, in apt's order. The elements of a list are named `LIST::`
/// or `LIST::NAME`. Names are compared case-insensitively.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AptOptions(Vec<(String, String)>);

impl AptOptions {
    /// Parses the output of `apt-config dump --format '%F=%V%n'`, in which names and values are
    /// percent-encoded.
    #[must_use]
    pub fn parse_apt_config_dump(dump: &str) -> Self {
        let parse_line =
            |line: &str| line.split_once('=').map(|(n, v)| (percent_decode(n), percent_decode(v)));
        dump.lines().filter_map(parse_line).collect()
    }

    /// Returns the elements of the list option `name`.
    #[must_use]
    pub fn get_list(&self, name: &str) -> Vec<&str> {
        let element = |(tag, value)| {
            let own = strip_prefix_ignore_case(tag, name)?.strip_prefix("::")?;
            (!own.contains("::")).then_some(value)
        };
        self.iter().filter_map(element).collect()
    }

    /// Returns the last value of the option `name`, or `None` if it is unset or empty.
    #[must_use]
    pub fn get_str(&self, name: &str) -> Option<&str> {
        let mut values = self.iter().filter(|(tag, _)| tag.eq_ignore_ascii_case(name));
        values.next_back().map(|(_, value)| value).filter(|value| !value.is_empty())
    }

    /// Returns the option `name` as a boolean by apt's rules, or `default` if it is unset or not a
    /// boolean.
    #[must_use]
    pub fn get_bool(&self, name: &str, default: bool) -> bool {
        let value = self.get_str(name).map_or_default(str::to_ascii_lowercase);
        match value.as_str() {
            "1" | "yes" | "true" | "with" | "on" | "enable" => true,
            "0" | "no" | "false" | "without" | "off" | "disable" => false,
            _ => default,
        }
    }

    /// Returns the options that have a value and whose name starts with `prefix`. Names keep their
    /// original case.
    pub fn iter_with_prefix(&self, prefix: &str) -> impl Iterator<Item = (&str, &str)> {
        self.iter().filter(move |(tag, value)| {
            strip_prefix_ignore_case(tag, prefix).is_some() && !value.is_empty()
        })
    }

    fn iter(&self) -> impl DoubleEndedIterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

impl FromIterator<(String, String)> for AptOptions {
    fn from_iter<T: IntoIterator<Item = (String, String)>>(options: T) -> Self {
        Self(options.into_iter().collect())
    }
}

/// Strips `prefix` from `text`, ignoring ASCII case.
fn strip_prefix_ignore_case<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let (head, rest) = text.split_at_checked(prefix.len())?;
    head.eq_ignore_ascii_case(prefix).then_some(rest)
}

/// Decodes percent escapes such as `%20`. Invalid UTF-8 becomes the replacement character.
fn percent_decode(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, tail @ ..] = rest {
        let code =
            tail.get(..2).filter(|_| *first == b'%').and_then(|hex| str::from_utf8(hex).ok());
        let code = code.and_then(|hex| u8::from_str_radix(hex, 16).ok());
        bytes.push(code.unwrap_or(*first));
        rest = if code.is_some() { &tail[2..] } else { tail };
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_apt_config_dump_with_escapes_lists_and_mixed_case() {
        let options = AptOptions::parse_apt_config_dump(
            "A=\nA::B=\nA::B::=x%20%22y%22%3d25%25%20%c3%a9\nA::B::named=z\nA::B::C::=deeper\n\
             A::Yes=1\nA::yes=oN\nA::Bx=no\nA::Empty=\n",
        );
        assert_eq!(options.get_list("a::b"), ["x \"y\"=25% é", "z"]);
        assert_eq!(options.get_str("A::B"), None);
        assert_eq!(options.get_str("a::YES"), Some("oN"));
        assert!(options.get_bool("A::Yes", false) && !options.get_bool("A::Bx", true));
        assert!(options.get_bool("A::Empty", true) && !options.get_bool("A::Nothing", false));
        let below: Vec<_> = options.iter_with_prefix("a::b::").map(|(name, _)| name).collect();
        assert_eq!(below, ["A::B::", "A::B::named", "A::B::C::"]);
        assert_eq!(AptOptions::parse_apt_config_dump("A=%zz%4").get_str("A"), Some("%zz%4"));
    }
}
