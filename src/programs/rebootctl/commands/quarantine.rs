//! `rebootctl quarantine`: lists, adds and lifts the versions that no machine installs.

use std::{fmt::Write as _, time::Duration};

use lockkeeper_api::{
    Json,
    agent::{AgentStatusDoc, QuarantineDoc},
};
use lockkeeper_core::{
    change::{Change, ChangeItem},
    packages::{plan::Plan, version::NamedVersion},
    quarantine::{Lift, Quarantine, QuarantineChange, QuarantineEntry},
    text::{abbreviated_list, sanitize_to_one_line},
};
use lockkeeper_host::{clock, command::HostCommand};

use super::{
    admin_store::hub_as_administrator,
    connection::{
        LockConnection, agent_control_proxy, agent_status_proxy, fetch_local_agent_status,
    },
    halt::ensure_change_reaches_fleet,
    lock::admin_identity,
};
use crate::{
    error::CliError,
    quarantine::{QuarantineArgs, QuarantineCommand, QuarantineOptions, format_quarantine},
};

pub async fn run_quarantine_command(args: QuarantineArgs) -> Result<u8, CliError> {
    let options = match &args.command {
        Some(QuarantineCommand::Add { options, .. } | QuarantineCommand::Lift { options, .. }) => {
            options
        }
        None => &args.options,
    };
    let QuarantineOptions { output, target } = options;
    if target.group.is_some() {
        return Err(CliError::failed("the quarantine holds for all groups: leave out --group"));
    }
    let connection = LockConnection::from_target(target);
    let (changed, text) = match &args.command {
        None => return output.print(&connection.fetch_quarantine().await?, format_quarantine),
        Some(QuarantineCommand::Add { versions, reason, .. }) => {
            add_named(&connection, versions, reason).await?
        }
        Some(QuarantineCommand::Lift { names, reason, .. }) => {
            (true, lift(&connection, names, reason).await?)
        }
    };
    output.print_change(changed, &text)
}

async fn add_named(
    connection: &LockConnection,
    names: &[String],
    reason: &str,
) -> Result<(bool, String), CliError> {
    let status = match connection {
        LockConnection::Agent => Some(fetch_local_agent_status().await?),
        LockConnection::Store(_) => None,
    };
    if let Some(status) = status.as_ref().filter(|status| status.strategy != "reboot") {
        ensure_change_reaches_fleet(status, "quarantine add NAME=VERSION --reason \"…\"", &[])?;
    }
    let mut versions = Vec::new();
    for typed in names {
        let (name, version) =
            typed.split_once('=').map_or((&**typed, None), |(name, version)| (name, Some(version)));
        let offered = status.as_ref().and_then(|status| find_offered(status, name, version));
        versions.push(match (offered, version) {
            (Some(offered), _) => offered,
            (None, Some(version)) => {
                let completed = NamedVersion::new(name, &with_epoch(name, version).await);
                eprintln!(
                    "note: {} is not pending on this machine, so check its spelling",
                    sanitize_to_one_line(&completed.to_string())
                );
                completed
            }
            (None, None) => {
                return Err(CliError::Failed(format!(
                    "no update of {name:?} is known here, and nothing was changed: name it as \
                     NAME=VERSION"
                )));
            }
        });
    }
    if status.as_ref().is_some_and(|status| status.strategy == "reboot") {
        eprintln!("note: this machine shares no lock, so its quarantine applies to no other");
    }
    let (plan, changes) = status.map_or_default(|status| (status.staged, status.container_updates));
    add(connection, versions, (plan.as_ref(), &changes), reason).await
}

/// Adds the epoch that this machine knows of the package or source `name`, if `version` lacks it. File names and bug
/// reports leave it out, and the entry would then bar nothing.
async fn with_epoch(name: &str, version: &str) -> String {
    let installed = HostCommand::new("dpkg-query").args([
        "--show",
        "--showformat=${Package} ${Version}\\n${source:Package} ${source:Version}\\n",
    ]);
    let installed = installed.output().await.unwrap_or_default();
    let offered = HostCommand::new("apt-cache").args(["madison", "--", name]);
    let offered = offered.output().await.unwrap_or_default();
    let mut known = offered.lines().chain(installed.lines()).filter_map(|line| {
        let mut words = line.split_whitespace().filter(|word| *word != "|");
        words.next().filter(|first| *first == name).and(words.next())
    });
    match known.next().and_then(|known| known.split_once(':')) {
        Some((epoch, _)) if !version.contains(':') => format!("{epoch}:{version}"),
        _ => version.to_owned(),
    }
}

/// Returns the staged or kept-back update of the package, source, image or snap `name`.
fn find_offered(
    status: &AgentStatusDoc,
    name: &str,
    version: Option<&str>,
) -> Option<NamedVersion> {
    let is_meant = |named: &NamedVersion| {
        named.name == name
            && version
                .is_none_or(|version| [&*named.version, named.short_version()].contains(&version))
    };
    let plan = status.staged.as_ref().map(Change::from);
    let items = plan.iter().chain(&status.container_updates).flat_map(Change::installed_items);
    let staged =
        items.filter(|item| item.spellings().iter().any(is_meant)).map(ChangeItem::suspect);
    let kept = status.kept_back.iter().map(|kept| NamedVersion::new(&kept.name, &kept.version));
    staged.chain(kept.filter(is_meant)).next()
}

/// Quarantines `versions`, and returns whether that has changed anything, and what to print.
pub(super) async fn add(
    connection: &LockConnection,
    versions: Vec<NamedVersion>,
    (plan, changes): (Option<&Plan>, &[Change]),
    reason: &str,
) -> Result<(bool, String), CliError> {
    let before = Quarantine {
        entries: connection.fetch_quarantine().await?.entries,
        ..Quarantine::default()
    };
    let author = (&*admin_identity()?.to_string(), reason);
    let entry = QuarantineEntry::new(versions, plan, author, clock::wall_clock_now())
        .with_image_ids(changes);
    let summary = sanitize_to_one_line(&entry.summary());
    let mut lasting = before.clone();
    lasting.entries.retain(|entry| entry.node.is_none());
    if lasting.contains(&entry) {
        return Ok((false, format!("{summary} is quarantined already\n")));
    }
    let text = format!("{summary} is now quarantined; `{}` lifts that\n", entry.lift_command());
    let change = QuarantineChange::Add(entry);
    before.with_change(&change).map_err(CliError::failed)?;
    connection.change_quarantine(&change).await?;
    Ok((true, text))
}

async fn lift(
    connection: &LockConnection,
    names: &[String],
    reason: &str,
) -> Result<String, CliError> {
    let entries = connection.fetch_quarantine().await?.all().cloned().collect();
    let before = Quarantine { entries, ..Quarantine::default() };
    if let Some(unknown) = names.iter().find(|name| before.selected_by(name).is_empty()) {
        let versions = before.entries.iter().flat_map(|entry| &entry.versions);
        let known = abbreviated_list(versions.map(|version| version.named.name.as_str()), 10);
        let known = if known.is_empty() { "nothing" } else { &known };
        return Err(CliError::Failed(format!(
            "{unknown:?} is not quarantined, and nothing was changed; quarantined: {known}"
        )));
    }
    let mut text = String::new();
    for name in names {
        let change = QuarantineChange::Lift(Lift::new(
            name,
            (&admin_identity()?.to_string(), reason),
            clock::wall_clock_now(),
        ));
        before.with_change(&change).map_err(CliError::failed)?;
        connection.change_quarantine(&change).await?;
        for entry in before.selected_by(name) {
            let _ = writeln!(
                text,
                "{} is no longer quarantined",
                sanitize_to_one_line(&entry.summary())
            );
        }
    }
    Ok(text)
}

impl LockConnection {
    pub(super) async fn fetch_quarantine(&self) -> Result<QuarantineDoc, CliError> {
        match self {
            Self::Agent => Ok(agent_status_proxy().await?.quarantine().await?.parse()?),
            Self::Store(store) => Ok(store.read_quarantine().await?.unwrap_or_default().into()),
        }
    }

    /// For output that the quarantine only adds to: it is empty if the store does not answer soon.
    pub(super) async fn fetch_quarantine_if_quick(&self) -> QuarantineDoc {
        let answer = tokio::time::timeout(Duration::from_secs(2), self.fetch_quarantine()).await;
        answer.ok().and_then(Result::ok).unwrap_or_default()
    }

    async fn change_quarantine(&self, change: &QuarantineChange) -> Result<(), CliError> {
        match self {
            Self::Agent => {
                // The agent then finds the store changed, and only updates its own entries.
                if let Some((hub, _)) = hub_as_administrator().await? {
                    hub.change_quarantine(change).await?;
                }
                Ok(agent_control_proxy().await?.change_quarantine(Json::new(change)?).await?)
            }
            Self::Store(store) => Ok(store.change_quarantine(change).await.map(drop)?),
        }
    }
}
