//! `lockkeeper-hub move`: tells the machines of the hub's next address or certificate, and switches to
//! it when all have stored that.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_config::hub::HubTlsSettings;
use lockkeeper_core::text::counted;
use lockkeeper_host::state_file::remove_state_file;
use lockkeeper_lock::fleetlock::{access::HubAddress, join::JoinString};
use tokio::time::{Instant, sleep};

use super::status::{fetch_status, list_names, reload};
use crate::{
    init::{
        address::PublicAddress,
        certificate::{Certificate, self_signed_certificate},
        error::InitError,
        files::{ADDRESS_FILE, PreparedHub, prepare_hub_files},
        host::HubHost,
        report::join_command,
        writer::{FileWriter, pending_path, read_text, replace_by_pending},
    },
    secrets::{NEXT_ADDRESS_FILE, beside_join_tokens, load_tls_acceptor, read_certificates},
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Agents read no more of an announcement.
const MAX_TRUSTED_BYTES: usize = 20_000;

/// The certificate that the hub has after the move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextCertificate {
    /// Its self-signed one, extended by the new name if necessary.
    Same,
    /// A self-signed one with a new key.
    New,
    /// One that the administrator installs, from the CA in this file or else from one of the system's.
    FromCa(Option<PathBuf>),
}

#[derive(Clone, Debug)]
pub struct MoveOptions {
    pub address: Option<String>,
    pub certificate: NextCertificate,
    /// How long to wait for the machines.
    pub timeout: Duration,
    /// Switch even if some have not been told.
    pub force: bool,
}

pub async fn move_hub(
    config: &Path,
    host: &HubHost,
    options: &MoveOptions,
) -> Result<String, InitError> {
    let hub = prepare_hub_files(config, host, None)?;
    let address = options
        .address
        .as_deref()
        .map(str::parse::<PublicAddress>)
        .transpose()?
        .unwrap_or(hub.address.clone());
    // Only a running hub can tell anybody.
    fetch_status(&hub.settings).await?;
    let mut writer = FileWriter::new(host.gid);
    let (trusted, pending) =
        prepare_certificate(&hub, &address, &options.certificate, (host, &mut writer))?;
    let next = HubAddress {
        url: format!("https://{}", address.with_port(hub.settings.listen.port())),
        trusted,
    };
    let announcement = beside_join_tokens(&hub.settings, NEXT_ADDRESS_FILE).unwrap_or_default();
    writer.write(&announcement, serde_json::json!(next).to_string(), 0o644)?;
    reload(&hub.settings).await?;
    eprintln!("Announcing {}. Each agent hears that within a minute.", next.url);

    let (told, untold) = wait_for_machines(&hub, Instant::now() + options.timeout).await?;
    if !untold.is_empty() && !options.force {
        return Err(InitError::Refused(format!(
            "nothing was switched, because these machines have not been told: {}. They are off, or their agent \
             is older than 0.3. Run this again, or add --force and tell them with `rebootctl join`. The announcement \
             of {} stays in force, until the next `lockkeeper-hub move` replaces it",
            list_names(&untold),
            next.url
        )));
    }
    // The key first: `init` completes this if it is interrupted.
    for path in pending
        .iter()
        .flat_map(|tls| [&tls.key_file, &tls.cert_file])
        .filter(|path| pending_path(path).exists())
    {
        replace_by_pending(path)?;
    }
    writer.write(&config.with_file_name(ADDRESS_FILE), format!("{address}\n"), 0o644)?;
    if untold.is_empty() {
        remove_state_file(&announcement)?;
    }
    reload(&hub.settings).await?;

    let mut text = format!(
        "{} will use {} as soon as the present address or certificate fails.\n",
        counted(told, "machine"),
        next.url
    );
    if address.host != hub.address.host {
        text += "If that is another machine, make a backup, and run `systemctl disable --now lockkeeper-hub` here \
            before you restore it there. Two hubs with their own stores would both grant slots.\n";
    }
    if let NextCertificate::FromCa(_) = options.certificate {
        return Ok(
            text + "Install the certificate now. `lockkeeper-hub init` then prints the new join string.\n"
        );
    }
    text += "The join string has changed: `lockkeeper-hub init` prints it.\n";
    if !untold.is_empty() {
        let join =
            JoinString { token: String::new(), ..prepare_hub_files(config, host, None)?.join };
        text = format!(
            "{text}Run this as root on {}:\n\n{}\n",
            list_names(&untold),
            join_command(&join.to_string())
        );
    }
    Ok(text)
}

/// Returns what machines must trust after the move, and the hub's files if successors wait beside them.
fn prepare_certificate(
    hub: &PreparedHub,
    address: &PublicAddress,
    wanted: &NextCertificate,
    (host, writer): (&HubHost, &mut FileWriter),
) -> Result<(Option<String>, Option<HubTlsSettings>), InitError> {
    let read = |path: &Path| {
        read_certificates(path)?;
        let pem = read_text(path)?;
        if pem.len() > MAX_TRUSTED_BYTES || pem.contains("PRIVATE KEY") {
            return Err(InitError::Refused(format!(
                "{} must have only a few certificates, and no key",
                path.display()
            )));
        }
        Ok(pem)
    };
    if let NextCertificate::FromCa(ca) = wanted {
        return Ok((ca.as_deref().map(read).transpose()?, None));
    }
    let needs_trust = || {
        let why = "the certificate at that address is not one that the hub has made: say what machines must trust, \
            with --trust CA_FILE or --trust system";
        InitError::Refused(why.to_owned())
    };
    let tls = hub.settings.tls.as_ref().filter(|_| !address.is_proxy).ok_or_else(needs_trust)?;
    let current = Certificate::read(&tls.cert_file)?;
    let (cert_file, new_key) = (pending_path(&tls.cert_file), pending_path(&tls.key_file));
    let key_file = if current.is_issued_by_ca() {
        return Err(needs_trust());
    } else if *wanted == NextCertificate::New {
        writer.write_key_unless_present(&new_key)?;
        new_key
    } else if current.is_valid_for(&address.host) {
        return Ok((Some(read(&tls.cert_file)?), None));
    } else {
        remove_state_file(&new_key)?;
        tls.key_file.clone()
    };
    // A second run announces the same certificate, so that those who have it need not be told again.
    let pending = HubTlsSettings { cert_file, key_file, client_ca_file: None };
    if load_tls_acceptor(&pending).is_err()
        || !Certificate::read(&pending.cert_file)?.is_valid_for(&address.host)
    {
        let names =
            [vec![address.host.clone()], current.names().unwrap_or_default(), host.names.clone()]
                .concat();
        writer.write(
            &pending.cert_file,
            self_signed_certificate(&pending.key_file, &names)?,
            0o644,
        )?;
    }
    Ok((Some(read(&pending.cert_file)?), Some(tls.clone())))
}

/// Returns the number of machines that have stored the announcement, and the names of the others.
async fn wait_for_machines(
    hub: &PreparedHub,
    deadline: Instant,
) -> Result<(usize, Vec<String>), InitError> {
    loop {
        let (told, untold): (Vec<_>, Vec<_>) = fetch_status(&hub.settings)
            .await?
            .machines
            .into_iter()
            .partition(|machine| machine.knows_next_address);
        if untold.is_empty() || Instant::now() >= deadline {
            return Ok((told.len(), untold.into_iter().map(|machine| machine.name).collect()));
        }
        sleep(POLL_INTERVAL).await;
    }
}
