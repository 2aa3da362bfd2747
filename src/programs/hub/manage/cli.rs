//! The subcommands of `lockkeeper-hub`: their arguments, and what each runs.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{ArgGroup, Args, Subcommand};
use lockkeeper_config::hub::{HUB_CONFIG_PATH, load_hub_settings};
use lockkeeper_lock::fleetlock::join::JoinString;

use super::{
    backup::{Backup, write_backup},
    moving::{MoveOptions, NextCertificate, move_hub},
    people::{PersonRole, grant, revoke},
    status::{fetch_status, format_status, resume},
};
use crate::init::{
    HubHost, InitError, InitOptions, address::PublicAddress, files::ADDRESS_FILE, hub_user,
    initialize_hub, prepare_hub_files, report::join_command, service::systemctl,
};

/// Agents ask every minute.
const TIME_TO_TELL_MACHINES: Duration = Duration::from_secs(150);

#[derive(Debug, Subcommand)]
pub enum HubCommand {
    /// Set up the hub with a certificate and tokens, start it, and print how machines join it.
    Init(InitOptions),
    /// Show whether the hub grants slots, and who uses which token.
    Status {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Write the hub's configuration, secrets and store to one file. The hub keeps running.
    Backup {
        /// The file to write, a tar archive. An existing one is replaced.
        file: PathBuf,
    },
    /// Replace this machine's hub by a backup, and start it.
    Restore {
        /// A file that backup has written.
        file: PathBuf,
        /// The address at which machines reach the hub now, as for init.
        #[arg(long, value_name = "HOST[:PORT]")]
        address: Option<String>,
    },
    /// After a loss of data, grant slots again without waiting for the missing machines.
    Resume,
    /// Tell the machines of a new address or certificate, and switch to it when all know it.
    Move(MoveArgs),
    /// Give a person a token with their name, and print it.
    Grant {
        /// An admin may act on the page and with rebootctl. A viewer may only read the page and the metrics.
        #[arg(value_parser = ["admin", "viewer"])]
        role: String,
        /// The person's name, which the history shows: a letter, then letters, digits and `-._@`.
        name: String,
    },
    /// Lock out one person or one machine.
    Revoke {
        /// A person's name, or a machine's host name or node id.
        name: String,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true).args(["address", "new_certificate", "trust"])))]
pub struct MoveArgs {
    /// The hub's next address, as for init.
    #[arg(long, value_name = "HOST[:PORT]")]
    address: Option<String>,
    /// Replace the self-signed certificate and its key.
    #[arg(long, conflicts_with = "trust")]
    new_certificate: bool,
    /// The next certificate comes from the CA in this file, or from one that each "system" trusts.
    #[arg(long, value_name = "CA_FILE|system")]
    trust: Option<PathBuf>,
    /// Switch at once, although some machines have not been told.
    #[arg(long)]
    force: bool,
}

fn to_json(document: &impl serde::Serialize) -> String {
    serde_json::to_string_pretty(document).unwrap_or_default() + "\n"
}

/// Runs `command` for the installed hub, and returns the text to print. `hides_secrets` is set if that
/// goes to the journal.
pub async fn run_hub_command(
    command: HubCommand,
    hides_secrets: bool,
) -> Result<String, InitError> {
    let (config, user) = (Path::new(HUB_CONFIG_PATH), hub_user()?);
    let host = async || HubHost::detect(user.gid).await;
    let prints_address =
        matches!(command, HubCommand::Init(_) | HubCommand::Restore { .. } | HubCommand::Move(_));
    let text = match command {
        HubCommand::Init(options) => {
            let report = initialize_hub(&options).await?;
            let report = if hides_secrets { report.without_secrets() } else { report };
            if options.json { to_json(&report) } else { report.to_text() }
        }
        HubCommand::Status { json } => {
            let status = fetch_status(&load_hub_settings(config)?).await?;
            if json { to_json(&status) } else { format_status(&status) }
        }
        HubCommand::Backup { file } => {
            for note in write_backup(config, &file)? {
                eprintln!("Not in the backup: {note}.");
            }
            format!(
                "Wrote {}. It has the hub's secrets: keep it safe, and on another machine.\n",
                file.display()
            )
        }
        HubCommand::Restore { file, address } => {
            restore(&file, address.as_deref(), (user.uid, &host().await?)).await?
        }
        HubCommand::Resume => resume(&load_hub_settings(config)?).await?.to_owned(),
        HubCommand::Move(MoveArgs { address, new_certificate, trust, force }) => {
            let certificate = match trust {
                Some(ca) => {
                    NextCertificate::FromCa(Some(ca).filter(|ca| ca != Path::new("system")))
                }
                None if new_certificate => NextCertificate::New,
                None => NextCertificate::Same,
            };
            let timeout = if force { Duration::ZERO } else { TIME_TO_TELL_MACHINES };
            move_hub(config, &host().await?, &MoveOptions { address, certificate, timeout, force })
                .await?
        }
        HubCommand::Grant { .. } if hides_secrets => {
            return Err(InitError::Refused(
                "secrets are not written to the journal: run this in a shell".to_owned(),
            ));
        }
        HubCommand::Grant { role, name } => {
            let role = if role == "admin" { PersonRole::Administrator } else { PersonRole::Viewer };
            grant(config, &host().await?, role, &name).await?
        }
        HubCommand::Revoke { name } => revoke(config, user.gid, &name).await?,
    };
    if prints_address && let Some(note) = note_on_address(config, &host().await?) {
        eprintln!("note: {note}");
    }
    Ok(text)
}

/// Says so if machines are sent to an address that this hub does not serve itself.
fn note_on_address(config: &Path, host: &HubHost) -> Option<String> {
    let text = std::fs::read_to_string(config.with_file_name(ADDRESS_FILE)).ok()?;
    let address: PublicAddress = text.trim().parse().ok()?;
    address.mismatch(load_hub_settings(config).ok()?.listen.port(), &host.names)
}

async fn restore(
    file: &Path,
    address: Option<&str>,
    (uid, host): (u32, &HubHost),
) -> Result<String, InitError> {
    let config = Path::new(HUB_CONFIG_PATH);
    address.map(str::parse::<PublicAddress>).transpose()?;
    let backup = Backup::check(file, config)?;
    systemctl("stop").output().await?;
    for dir in backup.restore((uid, host.gid)).await? {
        eprintln!("The files that were here are now in {}.", dir.display());
    }
    let join = match prepare_hub_files(config, host, address) {
        Ok(hub) => Some(JoinString { token: String::new(), ..hub.join }),
        // Such a hub has no join string: its machines are configured by hand, too.
        Err(InitError::MissingKeys { .. } | InitError::NeedsClientCertificates(_)) => None,
        Err(error) => return Err(InitError::RestoredButNotStarted(Box::new(error))),
    };
    systemctl("enable").output().await?;
    systemctl("restart").output().await?;
    let hint = join.map(|join| {
        format!(
            "\nOn each machine that does not know this address, run as root:\n\n{}\n",
            join_command(&join.to_string())
        )
    });
    Ok(format_status(&fetch_status(&load_hub_settings(config)?).await?) + &hint.unwrap_or_default())
}
