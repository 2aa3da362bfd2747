//! `rebootctl plan` and `rebootctl check` on a terminal.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_api::agent::CheckAndStageDoc;
use lockkeeper_core::{
    cycle::verdict::VerdictCode,
    packages::{
        kept_back::KeptBackPackage,
        plan::{PackageChange, PackageInclusionReason, Plan},
    },
    text::{abbreviated_list, counted},
};
use lockkeeper_fleet::{
    describe::count_packages,
    wording::{Tone, label_verdict},
};

use super::{
    screen::{Cell, DIM, PLAIN, Screen, plain, style_of},
    status::expected_reboot,
};
use crate::plans::{describe_consequences, format_byte_size, format_image_plan};

/// These only repeat the list of kept-back packages.
const ABOUT_KEPT_BACK: [VerdictCode; 3] =
    [VerdictCode::Quarantined, VerdictCode::SecurityWaits, VerdictCode::UpdateWaits];

impl Screen {
    /// Without `lists_packages`, only the totals and the notes are shown.
    pub(crate) fn plan(&mut self, doc: &CheckAndStageDoc, lists_packages: bool) {
        match (&doc.staged, &doc.problem) {
            (Some(plan), _) => self.staged(plan, doc, lists_packages),
            (None, Some(_)) => {
                self.headline("", Tone::Bad, "It is not known what there is to install");
            }
            (None, None) if !doc.container_updates.is_empty() => {}
            (None, None) if doc.kept_back.is_empty() && doc.also.is_empty() => {
                self.headline("", Tone::Good, "Nothing to install");
            }
            (None, None) => self.headline("", Tone::Plain, "Nothing is staged"),
        }
        for update in &doc.container_updates {
            self.headline("", Tone::Plain, &update.summary());
            if let Some(step) = &update.converts {
                self.paragraph(
                    PLAIN,
                    &format!("{step}; if its update fails, it is not rolled back"),
                );
            }
        }
        self.kept_back(&doc.kept_back);
        let is_repeated =
            |code: &VerdictCode| !doc.kept_back.is_empty() && ABOUT_KEPT_BACK.contains(code);
        for verdict in doc
            .also
            .iter()
            .filter(|verdict| !verdict.known_code().as_ref().is_some_and(is_repeated))
        {
            let (tone, label) = label_verdict(&verdict.code);
            self.headline("", tone, &format!("Note: {label}"));
            self.sentence(&verdict.text);
        }
        match &doc.staged {
            Some(plan) if plan.image.is_none() && lists_packages => {
                self.hint("--details lists each package, and --changelog what has changed.");
            }
            Some(plan) if plan.image.is_none() => self.hint("`rebootctl plan` lists the packages."),
            _ => {}
        }
    }

    fn staged(&mut self, plan: &Plan, doc: &CheckAndStageDoc, lists_packages: bool) {
        if let Some(image) = &plan.image {
            return self.headline(
                "",
                Tone::Plain,
                format_image_plan(plan, image, doc.details.as_ref()).trim_end(),
            );
        }
        let count = count_packages(plan);
        let release =
            plan.release.as_ref().map_or_default(|version| format!(" of release {version}"));
        let headline = format!(
            "{}{release} staged, {} for security ({})",
            counted(count.all, "update"),
            count.security,
            format_byte_size(plan.download_bytes())
        );
        self.headline("", if count.security > 0 { Tone::Warning } else { Tone::Plain }, &headline);
        for note in expected_reboot(plan)
            .into_iter()
            .chain(describe_consequences(plan, doc.details.as_ref()))
        {
            self.paragraph(PLAIN, &note);
        }
        if lists_packages {
            self.table(
                &["source", "kind", "installed", "staged", "packages"],
                rows_by_source(plan),
            );
        }
    }

    fn kept_back(&mut self, packages: &[KeptBackPackage]) {
        if packages.is_empty() {
            return;
        }
        let security = packages.iter().filter(|kept| kept.security).count();
        let tone = if security > 0 { Tone::Warning } else { Tone::Plain };
        self.headline(
            "",
            tone,
            &format!("{} kept back, {security} for security", counted(packages.len(), "update")),
        );
        let mut by_reason = BTreeMap::new();
        for KeptBackPackage { name, why, .. } in packages {
            by_reason
                .entry(&*why.text)
                .or_insert((&why.text, BTreeSet::new()))
                .1
                .insert(name.as_str());
        }
        for (why, names) in by_reason.into_values() {
            self.sentence(&why.after(format!("{}: ", abbreviated_list(names, 8))));
        }
    }
}

/// Security updates come first.
fn rows_by_source(plan: &Plan) -> Vec<Vec<Cell>> {
    let mut sources = BTreeMap::<_, Vec<&PackageChange>>::new();
    for package in &plan.packages {
        sources.entry(package.source_version().name).or_default().push(package);
    }
    let is_security = |packages: &[&PackageChange]| {
        packages
            .iter()
            .any(|package| package.inclusion_reason() == PackageInclusionReason::Security)
    };
    let mut sources = Vec::from_iter(sources);
    sources.sort_by_key(|(_, packages)| !is_security(packages));
    let row = |(name, packages): (String, Vec<&PackageChange>)| {
        let first = packages.iter().find(|package| package.from.is_some()).or(packages.first())?;
        let kind = match &first.from {
            _ if is_security(&packages) => (style_of(Tone::Warning), "security".to_owned()),
            Some(_) => plain("update"),
            None => plain("new"),
        };
        let installed = (DIM, first.from.clone().unwrap_or("-".to_owned()));
        Some(vec![
            plain(name),
            kind,
            installed,
            plain(&first.to),
            (DIM, packages.len().to_string()),
        ])
    };
    sources.into_iter().filter_map(row).collect()
}
