//! The output of `lockkeeper-hub init`.

use serde::Serialize;

use super::files::PreparedHub;

/// The result of `lockkeeper-hub init`, and its `--json` document.
#[derive(Serialize)]
pub struct InitReport {
    schema: u32,
    changed: bool,
    /// The URL of the fleet's page, if the hub serves it.
    page: Option<String>,
    /// The SHA-256 fingerprint of the page's certificate, if it is self-signed.
    #[serde(skip_serializing_if = "Option::is_none")]
    page_fingerprint: Option<String>,
    viewer_token: Option<String>,
    /// The join string, unless secrets are withheld.
    join: Option<String>,
    #[serde(skip)]
    is_admin: bool,
}

impl InitReport {
    /// Creates the report. With `is_admin`, it has the administrator's join string.
    #[must_use]
    pub fn new(hub: PreparedHub, is_admin: bool, changed: bool) -> Self {
        let join = Some(if is_admin { hub.admin_join.to_string() } else { hub.join.to_string() });
        let PreparedHub { page, page_fingerprint, viewer_token, .. } = hub;
        Self { schema: 1, changed, page, page_fingerprint, viewer_token, join, is_admin }
    }

    #[must_use]
    pub fn without_secrets(self) -> Self {
        Self { viewer_token: None, join: None, ..self }
    }

    /// Returns the text for people. It is the same whether or not anything has changed.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut lines = vec!["The hub is running.".to_owned()];
        lines.extend(self.page.iter().map(|page| format!("Page: {page}")));
        lines.extend(self.viewer_token.iter().map(|token| format!("Password (any name): {token}")));
        lines.extend(self.page_fingerprint.iter().map(|hex| {
            let pairs: Vec<_> = hex.as_bytes().chunks(2).map(String::from_utf8_lossy).collect();
            let pairs = pairs.join(":").to_uppercase();
            format!(
                "Your browser will warn of the self-signed certificate. Its SHA-256 fingerprint \
                 is\n{pairs}"
            )
        }));
        lines.extend(self.page.iter().map(|_| {
            "To act on the page, get a password of your own: lockkeeper-hub grant admin NAME"
                .to_owned()
        }));
        let Some(join) = &self.join else {
            let note = "Secrets are not written to the journal: run `lockkeeper-hub init` in a shell to see them.";
            return format!("{}\n{note}\n", lines.join("\n"));
        };
        let machines = if self.is_admin {
            "a machine that may administer the fleet"
        } else {
            "each machine of the fleet"
        };
        format!(
            "{}\n\nRun this as root on {machines}, and keep it secret:\n\n\
                {}\n\n\
                For backups, people, and a new address or token, see /usr/share/doc/lockkeeper-hub/hub.md.\n",
            lines.join("\n"),
            join_command(join)
        )
    }
}

pub(crate) fn join_command(join: &str) -> String {
    // A shell takes the brackets of an IPv6 address for a pattern.
    let quote = if join.contains('[') { "'" } else { "" };
    format!("rebootctl join {quote}{join}{quote}")
}
