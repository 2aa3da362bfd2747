//! The page's logins. Sessions are kept in memory, so a restart of the hub ends them.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use hyper::{HeaderMap, header::COOKIE};
use lockkeeper_core::text::sanitize_and_truncate_line;
use lockkeeper_host::node::{NodeError, random_hex_nonce};
use tokio::time::Instant;

use crate::{
    authors::PERSON,
    rights::{Caller, ClientRole},
    secrets::ListenerSecrets,
    tokens::constant_time_eq,
};

pub(super) const SESSION_COOKIE: &str = "lockkeeper-session";
const SESSION_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// One more login ends the oldest session of the same password.
const MAX_SESSIONS_PER_PASSWORD: usize = 100;

/// A person who has logged in.
#[derive(Clone, Debug)]
pub(super) struct Login {
    pub caller: Caller,
    /// The name of the token, or else what the person has typed.
    pub name: String,
    /// Every form that changes something must send this back.
    pub form_token: String,
}

/// It has no `Debug`, because it holds a secret.
struct Session {
    password: String,
    typed_name: String,
    form_token: String,
    began: Instant,
    /// What the next page tells about the last action.
    notice: Option<String>,
}

#[derive(Default)]
pub(super) struct Sessions(Mutex<BTreeMap<String, Session>>);

impl std::fmt::Debug for Sessions {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Sessions").finish_non_exhaustive()
    }
}

impl Login {
    pub(super) fn is_administrator(&self) -> bool {
        self.caller.role == ClientRole::Administrator
    }

    /// Returns what the person claims to be called. The hub puts the name of the token before it.
    pub(super) fn signature(&self) -> String {
        match &self.caller.name {
            None if !self.name.is_empty() => format!("{PERSON} {} on the page", self.name),
            _ => format!("{PERSON} on the page"),
        }
    }

    pub(super) fn has_sent(&self, form_token: &str) -> bool {
        constant_time_eq(self.form_token.as_bytes(), form_token.as_bytes())
    }
}

impl Sessions {
    fn all(&self) -> MutexGuard<'_, BTreeMap<String, Session>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a session for a valid `password`, and returns its id.
    pub(super) fn begin(&self, name: &str, password: &str) -> Result<String, NodeError> {
        let (id, form_token, mut all) = (random_hex_nonce()?, random_hex_nonce()?, self.all());
        all.retain(|_, session| session.began.elapsed() < SESSION_LIFETIME);
        let own = all.iter().filter(|(_, session)| session.password == password);
        let oldest = own.clone().min_by_key(|(_, session)| session.began).map(|(id, _)| id.clone());
        if let Some(oldest) = oldest.filter(|_| own.count() >= MAX_SESSIONS_PER_PASSWORD) {
            all.remove(&oldest);
        }
        let (password, typed_name) = (password.to_owned(), sanitize_and_truncate_line(name, 30));
        let session =
            Session { password, typed_name, form_token, began: Instant::now(), notice: None };
        all.insert(id.clone(), session);
        Ok(id)
    }

    /// The password is checked each time, so revoking it ends its sessions.
    pub(super) fn find(&self, id: &str, secrets: &ListenerSecrets) -> Option<Login> {
        let all = self.all();
        let session = all.get(id).filter(|session| session.began.elapsed() < SESSION_LIFETIME)?;
        let caller = secrets.page_user(session.password.as_bytes())?;
        let name = caller.name.clone().unwrap_or_else(|| session.typed_name.clone());
        Some(Login { caller, name, form_token: session.form_token.clone() })
    }

    pub(super) fn end(&self, id: &str) {
        self.all().remove(id);
    }

    /// Stores the notice for the next page, and returns the one before it.
    pub(super) fn replace_notice(&self, id: &str, notice: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.all().get_mut(id)?.notice, notice)
    }
}

pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let lines =
        headers.get_all(COOKIE).into_iter().filter_map(|line| str::from_utf8(line.as_bytes()).ok());
    let mut pairs = lines.flat_map(|line| line.split(';'));
    pairs.find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
}

/// Returns the `Set-Cookie` header. Without `Path`, the cookie covers the page wherever a proxy serves
/// it. It outlives its session, and then marks a browser that should get the login form.
pub(super) fn session_cookie(id: &str, is_secure: bool) -> String {
    let secure = if is_secure { "; Secure" } else { "" };
    format!("{SESSION_COOKIE}={id}; Max-Age={}; HttpOnly; SameSite=Lax{secure}", 365 * 24 * 3600)
}
