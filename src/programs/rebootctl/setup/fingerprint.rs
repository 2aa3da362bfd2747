//! Parses the fingerprint of a channel's root.

use lockkeeper_core::{digest::is_sha256, image_name::strip_digest_prefix};

/// Returns the hex digits of a fingerprint, or of a line of `sha256sum`.
pub(super) fn parse_fingerprint(text: &str) -> Result<String, &'static str> {
    let word = text.split_whitespace().next().unwrap_or_default().to_ascii_lowercase();
    let digits = strip_digest_prefix(&word);
    is_sha256(digits).then(|| digits.to_owned()).ok_or("write \"sha256:\" and 64 hex digits")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_is_taken_as_it_is_printed() {
        let hex = "0a".repeat(32);
        for text in [format!("sha256:{hex}"), hex.to_uppercase(), format!("{hex}  1.root.json\n")] {
            assert_eq!(parse_fingerprint(&text).as_ref(), Ok(&hex));
        }
        for text in ["", "sha256:", &hex[1..], &format!("sha1:{hex}")] {
            assert!(parse_fingerprint(text).is_err(), "{text}");
        }
    }
}
