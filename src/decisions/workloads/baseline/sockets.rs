//! Reads the kernel's list of Unix sockets, and tells lasting paths from those that change with each
//! start.

use std::collections::BTreeMap;

/// The value of `Flags` for a listening socket.
const ACCEPTS_CONNECTIONS: &str = "00010000";
const SOCKET_DIRECTORIES: [&str; 4] = ["/run/", "/var/lib/", "/var/opt/", "/var/spool/"];
const POSTGRESQL_SOCKET_PREFIX: &str = ".s.PGSQL.";

/// Returns the paths of the listening sockets in `/proc/net/unix`, by inode.
#[must_use]
pub fn parse_listening_sockets(table: &str) -> BTreeMap<u64, String> {
    let parse = |line: &str| {
        let mut fields = line.split_whitespace().skip(3);
        fields.next().filter(|flags| *flags == ACCEPTS_CONNECTIONS)?;
        let (inode, path) = (fields.nth(2)?.parse().ok()?, fields.next()?);
        let path = path
            .strip_prefix("/var/run/")
            .map_or_else(|| path.to_owned(), |rest| format!("/run/{rest}"));
        (path.starts_with('/') && fields.next().is_none()).then_some((inode, path))
    };
    table.lines().filter_map(parse).collect()
}

/// Returns whether `path` is where servers have their sockets, and has no part that looks like a
/// process id or a random name.
#[must_use]
pub fn is_lasting_socket_path(path: &str) -> bool {
    let is_plain = |word: &str| {
        let letters = word.trim_end_matches(|last: char| last.is_ascii_digit());
        word.len() - letters.len() <= 1 && letters.bytes().all(|byte| byte.is_ascii_lowercase())
    };
    let (before_port, _) = path.split_once(POSTGRESQL_SOCKET_PREFIX).unwrap_or((path, ""));
    SOCKET_DIRECTORIES.iter().any(|directory| path.starts_with(directory))
        && !path.starts_with("/run/user/")
        && before_port.split(|character: char| !character.is_ascii_alphanumeric()).all(is_plain)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_listening_sockets_with_a_path_are_listed() {
        let table = "Num       RefCount Protocol Flags    Type St Inode Path\n\
            0000000000000000: 00000002 00000000 00010000 0001 01    71 /var/run/postgresql/.s.PGSQL.5432\n\
            0000000000000000: 00000003 00000000 00000000 0001 03    72 /run/php/php8.2-fpm.sock\n\
            0000000000000000: 00000002 00000000 00010000 0001 01    73 @abstract\n\
            0000000000000000: 00000002 00000000 00010000 0001 01    74\n";
        assert_eq!(
            parse_listening_sockets(table),
            [(71, "/run/postgresql/.s.PGSQL.5432".to_owned())].into()
        );
    }

    #[test]
    fn paths_with_process_ids_or_random_parts_do_not_last() {
        for (path, lasts) in [
            ("/run/php/php8.2-fpm.sock", true),
            ("/run/postgresql/.s.PGSQL.5432", true),
            ("/run/mysqld/mysqld.sock", true),
            ("/run/apache2/cgisock.812", false),
            ("/run/haproxy/admin.sock.77.tmp", false),
            ("/run/app/a3f9c2e1.sock", false),
            ("/run/passenger.kQzTxa/core", false),
            ("/tmp/mysql.sock", false),
        ] {
            assert_eq!(is_lasting_socket_path(path), lasts, "{path}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(68), ..ProptestConfig::default() })]

        #[test]
        fn any_name_of_a_socket_gives_only_absolute_paths(name in "(/var/run/|[/@é a\n]){0,12}") {
            let found = parse_listening_sockets(&format!("0: 2 0 {ACCEPTS_CONNECTIONS} 0001 01 7 {name}"));
            prop_assert!(found.values().all(|path| path.starts_with('/') && !path.starts_with("/var/run/")));
        }
    }
}
