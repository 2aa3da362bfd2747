//! Generates the manual pages, the shell completions and the reference from the code, and
//! checks that the committed copies are up to date.
//!
//! Run `BLESS=1 cargo test --test repository manual::` to regenerate them.
#![allow(clippy::unwrap_used, reason = "a test that cannot read the tree has failed")]
#![expect(
    clippy::disallowed_methods,
    reason = "reads BLESS from the environment, and runs lockkeeper's programs"
)]

mod commands;
mod configuration;
mod reference;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use clap::CommandFactory;
use clap_complete::{Shell, generate};
use clap_mangen::Man;
use lockkeeper_rebootctl::Args;
use roff::{Roff, bold, roman};

const MAN_DIR: &str = "docs/man";
/// Each supported shell, and the path from which it loads `rebootctl`'s completions on Debian.
const COMPLETIONS: [(Shell, &str); 3] = [
    (Shell::Bash, "usr/share/bash-completion/completions/rebootctl"),
    (Shell::Zsh, "usr/share/zsh/vendor-completions/_rebootctl"),
    (Shell::Fish, "usr/share/fish/vendor_completions.d/rebootctl.fish"),
];
/// The exit codes of `rebootctl`, as defined in `src/programs/rebootctl/error.rs`.
const EXIT_CODES: [(&str, &str); 10] = [
    ("0", "Success."),
    ("1", "The command failed or was refused; the error message gives the reason."),
    ("2", "The command line is invalid."),
    ("3", "The configuration has errors."),
    ("4", "The agent cannot be reached."),
    ("5", "The lock store cannot be reached, or is not usable as a lock store."),
    ("6", "rebootctl doctor found problems."),
    ("7", "The awaited update has failed, and was rolled back."),
    ("8", "The awaited update has failed, and the machine is still out of service."),
    ("9", "The timeout has passed. The request stands."),
];

fn repo_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Asserts that the file at `path` has the expected content. With `BLESS` set, writes it first.
fn assert_up_to_date(path: &Path, expected: &[u8]) {
    if std::env::var_os("BLESS").is_some() {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, expected).unwrap();
    }
    let found = fs::read(path).unwrap_or_default();
    let same = found == expected;
    assert!(same, "{}: run `BLESS=1 cargo test --test repository manual::`", path.display());
}

/// Asserts that the marked parts of a page of the manual are `parts`, in this order.
fn assert_generated(page: &str, parts: &[String]) {
    const START: &str = "<!-- Generated from the code: see CONTRIBUTING.md. -->\n";
    const END: &str = "<!-- End of the generated part. -->\n";
    let path = repo_root().join(page);
    let text = fs::read_to_string(&path).unwrap();
    let mut pieces = text.split(START);
    let mut expected = pieces.next().unwrap().to_owned();
    assert_eq!(pieces.clone().count(), parts.len(), "{page}");
    for (piece, part) in pieces.zip(parts) {
        expected.extend([START, "\n", part.trim(), "\n\n", END, piece.split_once(END).unwrap().1]);
    }
    assert_up_to_date(&path, expected.as_bytes());
}

fn rebootctl_command() -> clap::Command {
    let mut command = Args::command();
    command.build();
    command
}

/// Renders the manual pages of `command` and all its subcommands into `rendered`, by file name.
fn render_pages(command: &clap::Command, name: &str, rendered: &mut BTreeMap<String, Vec<u8>>) {
    let subcommands: Vec<_> = command
        .get_subcommands()
        .filter(|sub| !sub.is_hide_set() && sub.get_name() != "help")
        .collect();
    let mut page = Vec::new();
    let man = Man::new(command.clone().display_name(name.to_owned()))
        .title(name.to_uppercase())
        .manual("lockkeeper")
        .source(format!("lockkeeper {}", env!("CARGO_PKG_VERSION")));
    man.render_title(&mut page).unwrap();
    man.render_name_section(&mut page).unwrap();
    man.render_synopsis_section(&mut page).unwrap();
    man.render_description_section(&mut page).unwrap();
    if command.get_arguments().any(|argument| !argument.is_hide_set()) {
        man.render_options_section(&mut page).unwrap();
    }
    if !subcommands.is_empty() {
        man.render_subcommands_section(&mut page).unwrap();
    }
    page.extend(render_footer(name).to_roff().into_bytes());
    rendered.insert(format!("{name}.1"), page);
    for sub in subcommands {
        render_pages(sub, &format!("{name}-{}", sub.get_name()), rendered);
    }
}

/// Renders the EXIT STATUS and SEE ALSO sections, which clap does not generate.
fn render_footer(name: &str) -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["EXIT STATUS"]);
    for (code, meaning) in EXIT_CODES {
        roff.control("TP", []).text([bold(code)]).text([roman(meaning)]);
    }
    let parent = name.rsplit_once('-').map_or("lockkeeperd", |(parent, _)| parent);
    let section = if parent == "lockkeeperd" { "(8), " } else { "(1), " };
    roff.control("SH", ["SEE ALSO"]).text([
        bold(parent),
        roman(section),
        bold("lockkeeper.toml"),
        roman("(5), /usr/share/doc/lockkeeper/docs"),
    ]);
    roff
}

#[test]
fn each_command_has_its_page() {
    let mut expected = BTreeMap::new();
    render_pages(&rebootctl_command(), "rebootctl", &mut expected);
    assert!(expected.contains_key("rebootctl-channel-add.1"), "{:?}", expected.keys());
    for (name, page) in &expected {
        assert_up_to_date(&repo_root().join(MAN_DIR).join(name), page);
    }
    let entries = fs::read_dir(repo_root().join(MAN_DIR)).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let found: BTreeSet<_> = names.filter(|name| name.starts_with("rebootctl")).collect();
    assert_eq!(
        found,
        expected.into_keys().collect(),
        "remove the pages of commands that no longer exist"
    );
}

#[test]
fn shell_completions_are_up_to_date() {
    // Filter out hidden commands, which `clap_complete` would otherwise offer.
    let all = Args::command();
    let visible = clap::Command::new("rebootctl")
        .version(env!("CARGO_PKG_VERSION"))
        .propagate_version(true)
        .subcommands(all.get_subcommands().filter(|command| !command.is_hide_set()));
    for (shell, path) in COMPLETIONS {
        let mut script = Vec::new();
        generate(shell, &mut visible.clone(), "rebootctl", &mut script);
        assert_up_to_date(&repo_root().join("units").join(path), &script);
    }
}

/// The configuration pages tell where the files are, and where each key is described.
#[test]
fn configuration_pages_are_up_to_date() {
    for (name, installed, summary, program, description, keys) in [
        (
            "lockkeeper.toml",
            "/etc/lockkeeper/lockkeeper.toml",
            "configuration of lockkeeper",
            "lockkeeperd",
            "The files are read in this order, and later files override earlier ones: \
             /usr/lib/lockkeeper/lockkeeper.toml, /etc/lockkeeper/lockkeeper.toml, and then the \
             *.toml drop-ins in /usr/lib/lockkeeper/conf.d, /etc/lockkeeper/conf.d and \
             /run/lockkeeper/conf.d, sorted by file name. Run rebootctl config check to find errors, \
             and systemctl reload lockkeeperd to apply changes.",
            "/usr/lib/lockkeeper/lockkeeper.toml describes every key, with its type, limits and \
             built-in value; so does /usr/share/doc/lockkeeper/docs/configuration.md. rebootctl \
             config show prints the effective values.",
        ),
        (
            "lockkeeper-hub.toml",
            "/etc/lockkeeper-hub/hub.toml",
            "configuration of lockkeeper's hub",
            "lockkeeper-hub",
            "Run lockkeeper-hub --check-config to find errors, and systemctl restart lockkeeper-hub \
             to apply changes.",
            "/usr/share/lockkeeper-hub/hub.toml describes the hub's own keys, with their types, \
             limits and built-in values. The sections [etcd] and [notify] have the same keys as the \
             agent's, which configuration.md in lockkeeper's manual describes.",
        ),
    ] {
        let source = format!("lockkeeper {}", env!("CARGO_PKG_VERSION"));
        let mut roff = Roff::new();
        roff.control("TH", [&*name.to_uppercase(), "5", "", &*source, "lockkeeper"]);
        roff.control("SH", ["NAME"]).text([roman(format!("{name} - {summary}"))]);
        roff.control("SH", ["SYNOPSIS"]).text([bold(installed)]);
        roff.control("SH", ["DESCRIPTION"])
            .text([roman("The format is TOML. Unknown keys are rejected.")]);
        roff.text([roman(description)]).control("SH", ["KEYS"]).text([roman(keys)]);
        roff.control("SH", ["SEE ALSO"]).text([
            bold(program),
            roman("(8), "),
            bold("rebootctl"),
            roman("(1), /usr/share/doc/lockkeeper/docs"),
        ]);
        let page = repo_root().join(MAN_DIR).join(format!("{name}.5"));
        assert_up_to_date(&page, roff.to_roff().as_bytes());
    }
}

/// The services' manual pages are not generated, so they can fall behind `--help`.
#[test]
fn service_pages_mention_every_option() {
    for (program, page) in [
        (env!("CARGO_BIN_EXE_lockkeeperd"), "lockkeeperd.8"),
        (env!("CARGO_BIN_EXE_lockkeeper-hub"), "lockkeeper-hub.8"),
    ] {
        let help = Command::new(program).arg("--help").output().unwrap();
        let help = String::from_utf8(help.stdout).unwrap();
        let words = help.split(|c: char| c.is_whitespace() || c == ',');
        let options: BTreeSet<_> = words.filter(|word| word.starts_with("--")).collect();
        assert!(options.len() >= 3, "{help}");
        let page =
            fs::read_to_string(repo_root().join(MAN_DIR).join(page)).unwrap().replace('\\', "");
        let missing: Vec<_> = options.into_iter().filter(|option| !page.contains(option)).collect();
        assert_eq!(missing, [""; 0], "{page}");
    }
}

#[test]
fn every_page_renders_without_groff_warnings() {
    let entries = fs::read_dir(repo_root().join(MAN_DIR)).unwrap();
    let pages: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    assert!(pages.len() > 40, "{pages:?}");
    for page in pages {
        let output = Command::new("groff")
            .args(["-Kutf8", "-man", "-Tutf8", "-ww", "-z"])
            .arg(&page)
            .output()
            .expect("groff (see `make deps`)");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && stderr.is_empty(), "{}: {stderr}", page.display());
    }
}
