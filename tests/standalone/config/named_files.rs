//! Tests that files referenced by the configuration (certificates, tokens and so on) are checked
//! with the permissions of the agent's user.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, chown, symlink},
};

use lockkeeper_host::accounts::UnixCredentials;
use lockkeeper_named_files::find_agent_file_problems;

use super::{ETC_CONFIG, TestRoot};

const EXTRA_GROUP: u32 = 4321;

/// Creates a test root with a file `/file`; `@` in `config` is replaced with that file's path. The
/// root is in `/run`, because the agent's sandbox hides `/tmp`.
fn root_with_file(config: &str, content: &str, mode: u32) -> TestRoot {
    let machine = TestRoot(tempfile::tempdir_in("/run").unwrap());
    fs::set_permissions(machine.0.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let file = machine.path("file");
    let mut config = config.replace('@', &format!("\"{}\"", file.display()));
    // A webhook's other files are used only if it has a URL.
    if config.contains("webhook_") && !config.contains("webhook_url_file") {
        machine.write("url", "http://127.0.0.1:1/hook\n");
        config = format!(
            "notify.webhook_url_file = {:?}\n{config}",
            machine.path("url").to_str().unwrap()
        );
    }
    machine.write(ETC_CONFIG, config);
    machine.write("file", content);
    fs::set_permissions(file, fs::Permissions::from_mode(mode)).unwrap();
    machine
}

fn file_problems(machine: &TestRoot) -> String {
    let agent = UnixCredentials { uid: 65534, gid: 65534, groups: vec![EXTRA_GROUP] };
    machine
        .strip_root(&find_agent_file_problems(&machine.load().unwrap(), &agent).unwrap().join("\n"))
}

mod as_root {
    use super::*;

    #[test]
    fn every_named_file_must_be_readable_and_usable() {
        let certificate = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap().cert.pem();
        let url = "http://127.0.0.1:1/hook\n";
        let hub = "strategy = \"fleet-lock\"\nfleet_lock.url = \"https://127.0.0.1:1\"\n";
        let etcd = "strategy = \"etcd-lock\"\netcd.endpoints = [\"https://127.0.0.1:1\"]\n";
        let alerts = "blockers.alerts_url = \"https://127.0.0.1:1\"\n";
        let probe = "[[probe]]\nname = \"shop\"\nhttp = \"https://127.0.0.1:1/\"\n";
        let login = "strategy = \"etcd-lock\"\netcd.user = \"web\"\n";
        for (before, key, good) in [
            (hub, "fleet_lock.token_file", "secret\n"),
            (hub, "fleet_lock.ca_file", &certificate),
            (etcd, "etcd.ca_file", &certificate),
            (login, "etcd.password_file", "secret\n"),
            (alerts, "blockers.alerts_token_file", "secret\n"),
            (alerts, "blockers.alerts_ca_file", &certificate),
            ("", "notify.webhook_url_file", url),
            ("", "notify.ping_url_file", url),
            ("", "notify.webhook_token_file", "secret\n"),
            ("", "notify.webhook_template_file", r#"{"text": "{{subject}}"}"#),
            ("", "notify.webhook_headers_file", "X-Api-Key: secret\n"),
            ("", "notify.ca_file", &certificate),
            (probe, "ca_file", &certificate),
        ] {
            let config = format!("{before}{key} = @\n");
            assert_eq!(file_problems(&root_with_file(&config, good, 0o644)), "", "{key}");

            let private = root_with_file(&config, good, 0o640);
            let found = file_problems(&private);
            assert!(
                found.starts_with(key) && found.contains("may not read /file"),
                "{key}: {found}"
            );
            chown(private.path("file"), None, Some(EXTRA_GROUP)).unwrap();
            assert_eq!(file_problems(&private), "", "{key}: a supplementary group gives access");
            fs::remove_file(private.path("file")).unwrap();
            assert!(file_problems(&private).contains("no such file"), "{key}");

            let found = file_problems(&root_with_file(&config, "\n", 0o644));
            assert!(found.contains("/file"), "{key}: an empty file was accepted: {found}");
        }
    }

    #[test]
    fn a_template_with_an_unknown_name_is_reported() {
        let machine =
            root_with_file("notify.webhook_template_file = @", r#"{"a": "{{subjekt}}"}"#, 0o644);
        assert!(
            file_problems(&machine)
                .contains("the template has the unknown placeholder \"subjekt\"")
        );
    }

    #[test]
    fn files_of_another_strategy_and_masked_drop_ins_are_not_tested() {
        let machine = root_with_file("fleet_lock.token_file = @", "secret", 0o600);
        machine.symlink("etc/lockkeeper/conf.d/masked.toml", "/dev/null");
        assert_eq!(file_problems(&machine), "");
    }

    #[test]
    fn the_configuration_itself_must_be_readable() {
        let machine = root_with_file("", "", 0o644);
        fs::set_permissions(machine.path(ETC_CONFIG), fs::Permissions::from_mode(0o600)).unwrap();
        assert!(file_problems(&machine).contains("may not read /etc/lockkeeper/lockkeeper.toml"));
    }

    #[test]
    fn symlink_to_a_file_hidden_by_the_sandbox_is_reported() {
        let machine = root_with_file("notify.webhook_token_file = @", "", 0o644);
        let hidden = tempfile::NamedTempFile::new_in("/tmp").unwrap();
        fs::remove_file(machine.path("file")).unwrap();
        symlink(hidden.path(), machine.path("file")).unwrap();
        assert!(file_problems(&machine).contains("its sandbox hides /tmp"));
    }
}
