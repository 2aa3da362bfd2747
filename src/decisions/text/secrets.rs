//! Masks the secrets that programs print most often, before their output leaves the machine.

const MASK: &str = "***";
/// The ends of the names whose values are masked.
const SECRET_NAMES: [&str; 8] =
    ["password", "passwd", "pwd", "token", "secret", "api_key", "apikey", "access_key"];
const AUTHORIZATION_SCHEMES: [&str; 2] = ["bearer ", "authorization: basic "];

/// Masks the password of each URL, the values of names such as `token=`, and HTTP credentials.
#[must_use]
pub fn mask_secrets(text: &str) -> String {
    let (lower, mut masked, mut done) = (text.to_ascii_lowercase(), String::new(), 0);
    for at in (1..text.len()).filter(|at| text.is_char_boundary(*at)) {
        if at >= done
            && let Some(secret) = find_secret(&lower[..at], &text[at..])
        {
            masked.extend([&text[done..at + secret.start], MASK]);
            done = at + secret.end;
        }
    }
    masked + &text[done..]
}

/// Returns where the secret is in `rest`, if the lower-case text `before` it announces one.
fn find_secret(before: &str, rest: &str) -> Option<std::ops::Range<usize>> {
    let up_to = |ends: &[char]| rest.find(ends).unwrap_or(rest.len());
    if before.ends_with("://") {
        let word = &rest[..up_to(&[' ', '"', '\''])];
        let colon = word.find(':').filter(|colon| !word[..*colon].contains(['/', '@', '[']))?;
        let after = &word[colon + 1..];
        let is_port = after
            .split(['/', '?', ',', ';', ')', '.', ':'])
            .next()?
            .bytes()
            .all(|byte| byte.is_ascii_digit());
        // A line that was shortened may end before the `@`.
        let end = word
            .rfind('@')
            .filter(|at| *at > colon)
            .or((!is_port && word == rest).then_some(word.len()))?;
        return Some(colon + 1..end);
    }
    let is_named = ["=", "\":", "\": "]
        .iter()
        .filter_map(|mark| before.strip_suffix(mark))
        .any(|name| SECRET_NAMES.iter().any(|end| name.ends_with(end)));
    if !is_named && !AUTHORIZATION_SCHEMES.iter().any(|scheme| before.ends_with(scheme)) {
        return None;
    }
    let secret = match rest.chars().next()? {
        quote @ ('"' | '\'') => 1..rest[1..].find(quote).map_or(rest.len(), |end| end + 1),
        _ => 0..up_to(&[' ', '&', '"']),
    };
    (!secret.is_empty()).then_some(secret)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn secrets_are_masked_and_the_rest_stays() {
        for (text, expected) in [
            (
                "cannot reach postgres://app:s3:c@r/et@db:5432/shop",
                "cannot reach postgres://app:***@db:5432/shop",
            ),
            ("redis://:secret@cache", "redis://:***@cache"),
            ("cut off at amqp://app:secr", "cut off at amqp://app:***"),
            ("GET /?access_token=abc&page=2", "GET /?access_token=***&page=2"),
            ("DB_PASSWORD='a b' Pwd=x;y ok", "DB_PASSWORD='***' Pwd=*** ok"),
            (r#"{"password": "a b","secret":"c"}"#, r#"{"password": "***","secret":"***"}"#),
            ("Authorization: Bearer ey.J failed", "Authorization: Bearer *** failed"),
        ] {
            assert_eq!(mask_secrets(text), expected);
        }
        for text in [
            "see http://db:5432/x",
            "http://[::1]:80",
            "ssh://git@host",
            "cannot read password: no file",
            "password_file=/etc/pw",
        ] {
            assert_eq!(mask_secrets(text), text);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(83), ..ProptestConfig::default() })]

        #[test]
        fn no_surrounding_text_uncovers_a_secret(around in "(://|token=|[a-zé:@ /]){0,12}", form in "x://u:HUSH@h|token=HUSH") {
            let masked = mask_secrets(&format!("{around} {form} {around}"));
            prop_assert!(!masked.contains("HUSH"), "{masked}");
        }
    }
}
