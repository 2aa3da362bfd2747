//! Tests update checks in which one apt source is broken while another still works.

use std::fs;

use jiff::{SignedDuration, Timestamp};
use lockkeeper_api::executor::{InstallReport, UpdateCheckReport};
use lockkeeper_core::{cycle::verdict::VerdictCode, packages::origin::AllowedOrigins};
use support::server::FileServer;

use super::{
    apply,
    archive::{Archive, Package},
    check, check_and_stage, check_with,
    system::System,
    version_changes,
};

const VENDOR_LIST: &str = "etc/apt/sources.list.d/vendor.list";
const EXPIRED_FIELDS: [(&str, &str); 1] = [("Valid-Until", "Wed, 01 Jan 2020 00:00:00 UTC")];

/// A system with a distribution source and a vendor source. Their packages, `base` and `own`, are
/// installed at 1.0 and available at 1.1.
struct TwoSources {
    system: System,
    distribution: Archive,
    vendor: Archive,
}

impl TwoSources {
    fn new() -> Self {
        let distribution = Archive::with(&[Package::new("base", "1.0")]);
        let release_fields = [("Origin", "Vendor"), ("Label", "Lab"), ("Suite", "stable")];
        let vendor = Archive::with_release_fields(&release_fields, &[Package::new("own", "1.0")]);
        let system = System::new(&distribution);
        system.add_source("vendor", &vendor);
        system.apt(&["update"]);
        system.apt(&["install", "base", "own"]);
        distribution.publish(&[Package::new("base", "1.1")]);
        vendor.publish(&[Package::new("own", "1.1")]);
        Self { system, distribution, vendor }
    }

    async fn check(&self) -> UpdateCheckReport {
        check(&self.system.layout).await.unwrap()
    }

    async fn assert_both_sources_work(&self) {
        let report = self.check().await;
        assert_eq!(report.notes, []);
        assert_eq!(planned_changes(&report), ["base 1.0 1.1", "own 1.0 1.1"]);
    }

    /// Asserts that only the vendor's source is reported as broken, and returns the warning's text.
    fn vendor_warning<'a>(&self, report: &'a UpdateCheckReport) -> &'a str {
        let [note] = &report.notes[..] else { panic!("{report:?}") };
        let file = self.system.root().join(VENDOR_LIST).display().to_string();
        assert!(note.has_code(VerdictCode::SourceSilent) && note.text.contains(&file), "{note:?}");
        &note.text
    }
}

fn planned_changes(report: &UpdateCheckReport) -> Vec<String> {
    report.plan.as_ref().map_or_default(version_changes)
}

/// A function that breaks a working source, and strings of which apt's error must contain at least
/// one.
type SourceFault = (fn(&TwoSources), &'static [&'static str]);

const FAULTS: [SourceFault; 6] = [
    (|lab| lab.vendor.rebuild_index(&EXPIRED_FIELDS), &["is expired"]),
    (|lab| lab.vendor.break_signature(), &["BADSIG", "manipulated"]),
    (|lab| fs::remove_file(lab.vendor.path().join("InRelease")).unwrap(), &["signed"]),
    (
        |lab| {
            for file in ["InRelease", "Release"] {
                fs::remove_file(lab.vendor.path().join(file)).unwrap();
            }
        },
        &["Release file"],
    ),
    (
        |lab| fs::remove_file(lab.system.root().join("etc/apt/trusted.gpg.d/vendor.gpg")).unwrap(),
        &["NO_PUBKEY", "Missing key"],
    ),
    (|lab| lab.system.write(VENDOR_LIST, "<html>\nNot found\n"), &["Malformed line 1"]),
];

#[tokio::test]
async fn a_source_that_breaks_is_reported_and_its_old_list_is_not_used() {
    let lab = TwoSources::new();
    let server = FileServer::serve(lab.vendor.path()).await;
    // apt resumes the download of a rejected Release file, and the test server does not support
    // `If-Range`.
    lab.system.write("etc/apt/apt.conf.d/ranges", "Acquire::http::AllowRanges \"false\";\n");
    let address = server.url.as_str().replace("://", "://user:secret@");
    for (break_source, reasons) in FAULTS {
        lab.system.add_source("vendor", &lab.vendor);
        lab.system.write(VENDOR_LIST, &format!("deb {address} ./\n"));
        lab.vendor.rebuild_index(&[]);
        lab.assert_both_sources_work().await;
        break_source(&lab);
        let report = lab.check().await;
        assert_eq!(planned_changes(&report), ["base 1.0 1.1"], "{reasons:?}");
        let note = lab.vendor_warning(&report);
        assert!(reasons.iter().any(|reason| note.contains(reason)), "{reasons:?}: {note}");
        assert!(!note.contains("secret"), "{note}");
    }
    let plan = check_and_stage(&lab.system).await;
    assert_eq!(apply(&lab.system, &plan.id).await, InstallReport::Applied);
    assert_eq!([lab.system.version("base"), lab.system.version("own")], ["ii 1.1", "ii 1.0"]);
}

#[tokio::test]
async fn a_source_that_never_worked_is_reported_at_once_for_any_origins_setting() {
    let lab = TwoSources::new();
    let patterns =
        |origin: &str| AllowedOrigins::Patterns(vec!["o=Lab".to_owned(), format!("o={origin}")]);
    for (source, reason, origins) in [
        ("deb file:/nowhere ./", "does not have a Release file", AllowedOrigins::All),
        ("deb http://127.0.0.1:1/d x main", "127.0.0.1", patterns("Vendor")),
        ("deb http://127.0.0.1:1/d /", "127.0.0.1", patterns("Other")),
        ("deb unknown://127.0.0.1/d x main", "unknown://", AllowedOrigins::All),
    ] {
        lab.system.write(VENDOR_LIST, source);
        let report = check_with(&lab.system.layout, |packages| packages.origins = origins).await;
        let report = report.unwrap_or_else(|error| panic!("{source}: {error}"));
        assert_eq!(planned_changes(&report), ["base 1.0 1.1"], "{source}");
        assert!(lab.vendor_warning(&report).contains(reason), "{report:?}");
    }
}

#[tokio::test]
async fn a_broken_suite_does_not_block_the_other_suites_in_its_stanza() {
    let lab = TwoSources::new();
    lab.system.write(VENDOR_LIST, "");
    let stanza =
        format!("Types: deb\nURIs: file:{}\nSuites: ./ gone/\n", lab.vendor.path().display());
    lab.system.write("etc/apt/sources.list.d/vendor.sources", &stanza);
    let report = lab.check().await;
    assert_eq!(planned_changes(&report), ["base 1.0 1.1", "own 1.0 1.1"]);
    let [note] = &report.notes[..] else { panic!("{report:?}") };
    assert!(note.text.contains("vendor.sources") && note.text.contains("gone"), "{note:?}");
}

#[tokio::test]
async fn two_source_files_with_conflicting_signed_by_are_both_skipped() {
    let lab = TwoSources::new();
    for (file, key) in [(VENDOR_LIST, "vendor"), ("etc/apt/sources.list.d/twice.list", "lab")] {
        let key = lab.system.root().join(format!("etc/apt/trusted.gpg.d/{key}.gpg"));
        let path = lab.vendor.path().display();
        lab.system.write(file, &format!("deb [signed-by={}] file:{path} ./\n", key.display()));
    }
    let report = lab.check().await;
    assert_eq!(
        (planned_changes(&report), report.notes.len()),
        (vec!["base 1.0 1.1".to_owned()], 2)
    );
}

#[tokio::test]
async fn a_package_that_is_pinned_to_a_broken_source_is_not_taken_from_another() {
    let lab = TwoSources::new();
    let pin = "Package: own\nPin: release o=Vendor\nPin-Priority: 995\n";
    lab.system.write("etc/apt/preferences.d/vendor", pin);
    lab.distribution.publish(&[Package::new("own", "9")]);
    lab.assert_both_sources_work().await;
    lab.vendor.rebuild_index(&EXPIRED_FIELDS);
    let report = lab.check().await;
    assert_eq!(planned_changes(&report), ["base 1.0 1.1"]);
    let [kept] = &report.kept_back[..] else { panic!("{report:?}") };
    assert_eq!((&*kept.name, kept.why.code.as_str()), ("own", "pinned"));
}

#[tokio::test]
async fn a_broken_source_keeps_its_first_failure_time_until_it_works_again() {
    let lab = TwoSources::new();
    let since = async || lab.check().await.notes[0].since.unwrap();
    lab.vendor.rebuild_index(&EXPIRED_FIELDS);
    let first = since().await;
    let earlier: Timestamp = first - SignedDuration::from_hours(48);
    let file = lab.system.layout.state_dir().join("silent-sources.json");
    let stored = fs::read_to_string(&file).unwrap();
    fs::write(file, stored.replace(&first.to_string(), &earlier.to_string())).unwrap();
    // Without any working source, the check fails.
    lab.distribution.rebuild_index(&EXPIRED_FIELDS);
    let error = check(&lab.system.layout).await.unwrap_err().to_string();
    assert!(error.contains(VENDOR_LIST) && error.contains("is expired"), "{error}");
    lab.distribution.rebuild_index(&[]);
    assert_eq!(since().await, earlier);
    lab.vendor.rebuild_index(&[]);
    lab.assert_both_sources_work().await;
    lab.vendor.rebuild_index(&EXPIRED_FIELDS);
    assert!(since().await > first);
}
