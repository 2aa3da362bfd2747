//! Tests how configuration files are found, read, merged by precedence, and masked.

use std::{os::unix::fs::PermissionsExt, time::Duration};

use lockkeeper_config::{self as config, ConfigErrorKind, settings::Settings};

use super::{ETC_CONFIG, TestRoot};

const SHIPPED: &str = "usr/lib/lockkeeper/lockkeeper.toml";

fn group_config(text: &str) -> String {
    format!("[lock]\ngroup = \"{text}\"\n")
}

#[test]
fn defaults_apply_without_any_files() {
    let machine = TestRoot::new(&[]);
    let loaded = machine.load().unwrap();
    assert_eq!(loaded.settings, Settings::default());
    assert!(loaded.files.is_empty());
    assert_eq!(machine.origin(&loaded, "strategy"), "built-in");
}

#[test]
fn each_layer_overrides_the_previous_one() {
    let layers = [
        SHIPPED,
        ETC_CONFIG,
        "usr/lib/lockkeeper/conf.d/10-a.toml",
        "etc/lockkeeper/conf.d/20-b.toml",
        "run/lockkeeper/conf.d/30-c.toml",
    ];
    let machine = TestRoot::new(&[]);
    for (index, layer) in layers.iter().enumerate() {
        machine.write(layer, group_config(&format!("g{index}")));
        let loaded = machine.load().unwrap();
        assert_eq!(loaded.settings.lock.groups, [format!("g{index}")]);
        assert_eq!(machine.origin(&loaded, "lock.group"), format!("/{layer}:2"));
        let read: Vec<_> = layers[..=index].iter().map(|layer| machine.path(layer)).collect();
        assert_eq!(loaded.files, read);
    }
}

#[test]
fn drop_ins_are_sorted_by_file_name_across_the_directories() {
    let machine = TestRoot::new(&[
        ("usr/lib/lockkeeper/conf.d/90-z.toml", &group_config("usr")),
        ("etc/lockkeeper/conf.d/50-m.toml", &group_config("etc")),
        ("run/lockkeeper/conf.d/10-a.toml", &group_config("run")),
    ]);
    let loaded = machine.load().unwrap();
    assert_eq!(loaded.settings.lock.groups, ["usr"]);
}

#[test]
fn drop_in_masks_same_named_drop_ins_of_lower_precedence() {
    let name = "lockkeeper/conf.d/50-site.toml";
    let machine = TestRoot::new(&[(&format!("usr/lib/{name}"), "[drain]\nwait = \"1m\"\n")]);
    assert_eq!(machine.load().unwrap().settings.drain.wait, Duration::from_secs(60));
    machine.write(&format!("etc/{name}"), group_config("etc"));
    let loaded = machine.load().unwrap();
    assert_eq!(
        loaded.settings.drain.wait,
        Duration::from_secs(5),
        "the masked file must be ignored entirely"
    );
    assert_eq!(loaded.settings.lock.groups, ["etc"]);
    machine.write(&format!("run/{name}"), group_config("run"));
    let loaded = machine.load().unwrap();
    assert_eq!(loaded.settings.lock.groups, ["run"]);
    assert_eq!(loaded.files, [machine.path(&format!("run/{name}"))]);
}

#[test]
fn an_empty_file_or_a_link_to_dev_null_masks_a_drop_in() {
    let (one, two) = ("lockkeeper/conf.d/1.toml", "lockkeeper/conf.d/2.toml");
    let machine = TestRoot::new(&[
        (&format!("usr/lib/{one}"), &group_config("one")),
        (&format!("usr/lib/{two}"), "[drain]\nwait = \"1m\"\n"),
    ]);
    machine.write(&format!("etc/{one}"), "");
    machine.symlink(&format!("etc/{two}"), "/dev/null");
    assert_eq!(machine.load().unwrap().settings, Settings::default());
}

#[test]
fn errors_in_masked_files_are_ignored() {
    let machine = TestRoot::new(&[("usr/lib/lockkeeper/conf.d/1.toml", "nonsense")]);
    assert!(machine.load().is_err());
    machine.symlink("etc/lockkeeper/conf.d/1.toml", "/dev/null");
    assert!(machine.load().is_ok());
}

#[test]
fn only_toml_files_that_are_not_hidden_are_drop_ins() {
    let machine = TestRoot::new(&[
        ("etc/lockkeeper/conf.d/a.toml~", "nonsense"),
        ("etc/lockkeeper/conf.d/a.toml.dpkg-old", "nonsense"),
        ("etc/lockkeeper/conf.d/.a.toml", "nonsense"),
        ("etc/lockkeeper/conf.d/README", "nonsense"),
        ("run/lockkeeper/lockkeeper.toml", "nonsense"),
    ]);
    assert!(machine.load().unwrap().files.is_empty());
}

#[test]
fn keys_are_merged_across_files_but_lists_are_replaced() {
    let machine = TestRoot::new(&[
        (
            SHIPPED,
            "[workloads]\nignore = [\"a\", \"b\"]\n[[window]]\nstart = \"01:00\"\nlength = \"1h\"\n[[window]]\nstart = \"05:00\"\nlength = \"1h\"\n[[freeze]]\nfrom = \"2026-12-24\"\nto = \"2026-12-26\"\n",
        ),
        (
            ETC_CONFIG,
            "[workloads]\nignore = [\"c\"]\n[[window]]\nstart = \"03:00\"\nlength = \"2h\"\n",
        ),
    ]);
    let loaded = machine.load().unwrap();
    assert_eq!(loaded.settings.workloads.ignore, ["c"]);
    let windows = &loaded.settings.windows;
    assert_eq!(windows.iter().map(|window| window.start.hour()).collect::<Vec<_>>(), [3]);
    assert_eq!(loaded.settings.freezes.len(), 1, "the later file does not override the freezes");
    assert_eq!(machine.origin(&loaded, "window[0].start"), format!("/{ETC_CONFIG}:4"));
    assert_eq!(machine.origin(&loaded, "freeze[0].from"), format!("/{SHIPPED}:10"));
    machine.write("run/lockkeeper/conf.d/none.toml", "window = []\nfreeze = []\n");
    let loaded = machine.load().unwrap();
    assert!(loaded.settings.windows.is_empty() && loaded.settings.freezes.is_empty());
    assert_eq!(machine.origin(&loaded, "window"), "/run/lockkeeper/conf.d/none.toml:1");
}

#[test]
fn unreadable_files_are_errors() {
    let machine = TestRoot::new(&[("etc/lockkeeper/conf.d/dir.toml/x", "")]);
    machine.symlink("etc/lockkeeper/conf.d/gone.toml", "/nonexistent/file");
    machine.symlink("etc/lockkeeper/conf.d/device.toml", "/dev/zero");
    machine.symlink("etc/lockkeeper/lockkeeper.toml", "/nonexistent/too");
    machine.write("etc/lockkeeper/conf.d/bytes.toml", b"# f\xfcr\nstrategy = \"\xff\"\n");
    machine.write("etc/lockkeeper/conf.d/huge.toml", vec![b'#'; 2 << 20]);
    let fifo = machine.path("etc/lockkeeper/conf.d/fifo.toml");
    rustix::fs::mkfifoat(rustix::fs::CWD, &fifo, rustix::fs::Mode::RUSR).unwrap();
    let errors = machine.load().unwrap_err();
    assert!(
        errors
            .0
            .iter()
            .all(|error| error.kind == ConfigErrorKind::Unreadable && error.location.is_none())
    );
    let messages = machine.strip_root(&errors.to_string());
    let messages: Vec<&str> = messages.lines().collect();
    assert_eq!(
        messages,
        [
            "/etc/lockkeeper/lockkeeper.toml: cannot be read: No such file or directory (os error 2)",
            "/etc/lockkeeper/conf.d/bytes.toml: cannot be read: line 2 is not valid UTF-8: save the file as UTF-8",
            "/etc/lockkeeper/conf.d/device.toml: cannot be read: it is not a regular file",
            "/etc/lockkeeper/conf.d/dir.toml: cannot be read: it is a directory",
            "/etc/lockkeeper/conf.d/fifo.toml: cannot be read: it is not a regular file",
            "/etc/lockkeeper/conf.d/gone.toml: cannot be read: No such file or directory (os error 2)",
            "/etc/lockkeeper/conf.d/huge.toml: cannot be read: it is larger than 1048576 bytes",
        ]
    );
}

#[test]
fn byte_order_marks_utf16_and_latin1_comments_are_accepted() {
    let text = "# für die Nacht\r\nstrategy = \"reboot\"\r\n";
    let encode_utf16 = |mark: [u8; 2], bytes: fn(u16) -> [u8; 2]| {
        let units = text.encode_utf16().flat_map(bytes);
        mark.into_iter().chain(units).collect::<Vec<u8>>()
    };
    let latin = text.chars().map(|letter| u8::try_from(u32::from(letter)).unwrap()).collect();
    for saved in [
        [b"\xef\xbb\xbf", text.as_bytes()].concat(),
        encode_utf16([0xff, 0xfe], u16::to_le_bytes),
        encode_utf16([0xfe, 0xff], u16::to_be_bytes),
        latin,
    ] {
        let machine = TestRoot::new(&[]);
        machine.write(ETC_CONFIG, &saved);
        assert_eq!(machine.load().unwrap().settings.strategy.name(), "reboot", "{saved:?}");
    }
    let machine = TestRoot::new(&[]);
    machine.write(ETC_CONFIG, b"\xff\xfea");
    let message = machine.load().unwrap_err().to_string();
    assert!(message.ends_with("is not valid UTF-16: save it as UTF-8"), "{message}");
}

#[test]
fn file_without_read_permission_is_an_error_except_for_root() {
    let machine = TestRoot::new(&[(ETC_CONFIG, "strategy = \"off\"\n")]);
    let locked = std::fs::Permissions::from_mode(0o000);
    std::fs::set_permissions(machine.path(ETC_CONFIG), locked).unwrap();
    let loaded = machine.load();
    if rustix::process::geteuid().is_root() {
        assert!(loaded.is_ok(), "root may read everything");
    } else {
        assert_eq!(loaded.unwrap_err().0[0].kind, ConfigErrorKind::Unreadable);
    }
}

#[test]
fn load_file_ignores_other_files_and_fails_if_the_file_is_missing() {
    let machine =
        TestRoot::new(&[("my.toml", &group_config("mine")), (ETC_CONFIG, &group_config("etc"))]);
    let loaded = config::load_single_config_file(&machine.path("my.toml")).unwrap();
    assert_eq!(loaded.settings.lock.groups, ["mine"]);
    assert_eq!(loaded.files, [machine.path("my.toml")]);
    let missing = config::load_single_config_file(&machine.path("other.toml")).unwrap_err();
    assert_eq!(missing.0[0].kind, ConfigErrorKind::Unreadable);
}

#[test]
fn all_errors_are_reported_in_order_of_file_precedence() {
    let machine = TestRoot::new(&[
        ("etc/lockkeeper/conf.d/a.toml", "[check]\ninterval = 45\nfirst = \"7 fortnights\"\n"),
        (ETC_CONFIG, "strategy = \"rebot\"\n[verify]\nsettle = \"20m\"\n"),
    ]);
    let errors = machine.load().unwrap_err();
    let shown: Vec<_> = errors.0.iter().map(|error| (error.key.as_str(), error.kind)).collect();
    assert_eq!(
        shown,
        [
            ("strategy", ConfigErrorKind::BadValue),
            ("check.interval", ConfigErrorKind::WrongType),
            ("check.first", ConfigErrorKind::BadValue),
            ("verify.settle", ConfigErrorKind::Conflict),
        ]
    );
}
