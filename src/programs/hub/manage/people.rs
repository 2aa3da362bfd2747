//! `lockkeeper-hub grant` and `lockkeeper-hub revoke`: tokens with a name, and locking out one machine.

use std::{fs, path::Path};

use lockkeeper_config::hub::{HubSettings, load_hub_settings};
use lockkeeper_core::text::sanitize_to_one_line;
use lockkeeper_host::node;
use lockkeeper_lock::fleetlock::join::JoinString;

use super::status::{fetch_status, list_names, reload};
use crate::{
    init::{
        error::InitError,
        files::prepare_hub_files,
        host::HubHost,
        report::join_command,
        writer::{FileWriter, SECRET_FILE_MODE, create_and_lock_dir, read_text},
    },
    secrets::{REVOKED_FILE, beside_join_tokens},
    tokens::{is_valid_name, read_token_lines},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PersonRole {
    Administrator,
    Viewer,
}

fn token_file(hub: &HubSettings, role: PersonRole) -> Option<&Path> {
    match role {
        PersonRole::Administrator => hub.admin_token_file.as_deref(),
        PersonRole::Viewer => hub.view.as_ref()?.token_file.as_deref(),
    }
}

fn lock_dir_of(config: &Path) -> Result<fs::File, InitError> {
    create_and_lock_dir(config.parent().unwrap_or(Path::new("/")))
}

/// Gives `name` a token, unless it has one, and returns how to use it.
pub async fn grant(
    config: &Path,
    host: &HubHost,
    role: PersonRole,
    name: &str,
) -> Result<String, InitError> {
    if !is_valid_name(name) {
        return Err(InitError::Refused(
            "a name begins with a letter, and has only letters, digits and -._@".to_owned(),
        ));
    }
    let hub = prepare_hub_files(config, host, None)?;
    let path = token_file(&hub.settings, role).ok_or_else(|| {
        InitError::Refused("the page has no passwords: set view.token_file".to_owned())
    })?;
    let _lock = lock_dir_of(config)?;
    let token = if let Some(own) =
        read_token_lines(path)?.into_iter().rfind(|line| line.name.as_deref() == Some(name))
    {
        own.token
    } else {
        // At the top, because scripts take the last line for a bare token.
        let (token, old) = (node::random_hex_nonce()?, read_text(path)?);
        FileWriter::new(host.gid).write(
            path,
            format!("{token} {name}\n{old}"),
            SECRET_FILE_MODE,
        )?;
        token
    };
    reload(&hub.settings).await?;
    let login = hub
        .page
        .map_or_default(|page| format!("Page: {page}login\nName: {name}\nPassword: {token}\n"));
    if role == PersonRole::Viewer {
        return Ok(login);
    }
    let command = join_command(&JoinString { token, ..hub.admin_join }.to_string());
    Ok(format!(
        "{login}\nFor the command line, run this as root on the machine from which {name} administers the fleet, and keep it secret:\n\n{command}\n"
    ))
}

/// Removes the tokens of the person `name`, or else locks out the machine with that name or id.
pub async fn revoke(config: &Path, gid: u32, name: &str) -> Result<String, InitError> {
    let (hub, _lock) = (load_hub_settings(config)?, lock_dir_of(config)?);
    let mut writer = FileWriter::new(gid);
    for path in [PersonRole::Administrator, PersonRole::Viewer]
        .into_iter()
        .filter_map(|role| token_file(&hub, role))
    {
        let (own, others): (Vec<_>, Vec<_>) = read_token_lines(path)?
            .into_iter()
            .partition(|line| line.name.as_deref() == Some(name));
        if !own.is_empty() {
            let mut lines: Vec<_> = others
                .into_iter()
                .map(|line| {
                    [Some(line.token), line.name]
                        .into_iter()
                        .flatten()
                        .collect::<Vec<_>>()
                        .join(" ")
                })
                .collect();
            // The hub would refuse an empty file of viewers, and keep the old one.
            if lines.is_empty() {
                lines.push(node::random_hex_nonce()?);
            }
            writer.write(path, lines.join("\n") + "\n", SECRET_FILE_MODE)?;
        }
    }
    let text = if writer.written.is_empty() {
        revoke_machine(&hub, &mut writer, name).await?
    } else {
        let machines = fetch_status(&hub).await.map_or_default(|status| status.machines);
        let note = machines.iter().any(|machine| machine.name == name).then_some(
            "The machine of that name still has access: run this again to lock it out, too.\n",
        );
        format!("The person {name} has no access any more.\n{}", note.unwrap_or_default())
    };
    reload(&hub).await?;
    Ok(text)
}

async fn revoke_machine(
    hub: &HubSettings,
    writer: &mut FileWriter,
    name: &str,
) -> Result<String, InitError> {
    let refusal = |why: String| InitError::Refused(sanitize_to_one_line(&why));
    let unknown =
        || refusal(format!("no administrator, viewer or joined machine is called {name}"));
    let path = beside_join_tokens(hub, REVOKED_FILE).ok_or_else(unknown)?;
    let status = fetch_status(hub).await?;
    let mut machines =
        status.machines.iter().filter(|machine| machine.id == name || machine.name == name);
    let is_id = name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let (id, name) = match (machines.next(), machines.next()) {
        (Some(only), None) => (only.id.as_str(), sanitize_to_one_line(&only.name)),
        (Some(first), Some(second)) => {
            let ids =
                list_names([first, second].into_iter().chain(machines).map(|machine| &machine.id));
            return Err(refusal(format!("several machines are called {name}: name one of {ids}")));
        }
        (None, _) if is_id => (name, name.to_owned()),
        (None, _) => return Err(unknown()),
    };
    let shares_token = status
        .tokens
        .iter()
        .any(|token| token.file == "auth.token_file" && token.users.contains(&name));
    if shares_token || !node::is_shell_safe_name(id) {
        return Err(refusal(format!(
            "{name} has no token of its own: replace the one in auth.token_file"
        )));
    }
    let old = if path.exists() { read_text(&path)? } else { String::new() };
    if !old.lines().any(|line| line.split_whitespace().next() == Some(id)) {
        writer.write(&path, format!("{id} {name}\n{old}"), 0o644)?;
    }
    Ok(format!(
        "{name} is locked out. `rebootctl forget {id}` removes its record and frees its slot.\n\
         To let it in again, delete its line in {}, and reload the hub.\n",
        path.display()
    ))
}
