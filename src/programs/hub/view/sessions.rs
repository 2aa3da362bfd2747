//! The page's logins. They are kept in a file, because the hub's machine reboots like any other.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
};

use hyper::{HeaderMap, header::COOKIE};
use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::{digest::encode_hex, lock::author::Author, text::sanitize_and_truncate_line};
use lockkeeper_host::{
    node::{NodeError, random_hex_nonce},
    state_file::{read_state_file, write_state_file},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tracing::warn;

use crate::{
    rights::{Caller, ClientRole},
    secrets::ListenerSecrets,
    tokens::constant_time_eq,
};

pub(super) const SESSION_COOKIE: &str = "lockkeeper-session";
/// Marks a browser that should get the login form. It has no secret, so it covers the whole host.
pub(super) const FORM_COOKIE: &str = "lockkeeper-form";
const LOGIN_DIRECTORY_PREFIX: &str = "s-";
const SESSIONS_SCHEMA: u32 = 1;
const SESSION_LIFETIME: SignedDuration = SignedDuration::from_hours(7 * 24);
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

#[derive(Debug, Serialize, Deserialize)]
struct Session {
    /// The digest of the password.
    token: Option<String>,
    typed_name: String,
    began: Timestamp,
    /// What the next page tells about the last action.
    #[serde(skip)]
    notice: Option<String>,
}

/// It has only digests, so whoever reads it cannot log in.
#[derive(Debug, Default, Serialize, Deserialize)]
struct StoredSessions {
    schema: u32,
    by_digest: BTreeMap<String, Session>,
}

#[derive(Debug)]
pub(super) struct Sessions {
    path: PathBuf,
    stored: Mutex<StoredSessions>,
}

impl Login {
    pub(super) fn is_administrator(&self) -> bool {
        self.caller.role == ClientRole::Administrator
    }

    /// Returns what the person claims to be called. The hub puts the name of the token before it.
    pub(super) fn signature(&self) -> Author {
        match &self.caller.name {
            None if !self.name.is_empty() => Author::person(&format!("{} on the page", self.name)),
            _ => Author::person("on the page"),
        }
    }

    pub(super) fn has_sent(&self, form_token: &str) -> bool {
        constant_time_eq(self.form_token.as_bytes(), form_token.as_bytes())
    }
}

fn digest(purpose: &str, id: &str) -> String {
    encode_hex(&Sha256::digest(format!("{purpose} {id}")))
}

fn key(id: &str) -> String {
    digest("session", id)
}

impl Session {
    fn is_current(&self, now: Timestamp) -> bool {
        now.duration_since(self.began).abs() < SESSION_LIFETIME
    }
}

impl Sessions {
    /// If the file cannot be read, everybody has to log in again.
    pub(super) fn open(path: PathBuf) -> Self {
        let stored = read_state_file(&path, SESSIONS_SCHEMA).ok().flatten().unwrap_or_default();
        Self { path, stored: Mutex::new(stored) }
    }

    fn stored(&self) -> MutexGuard<'_, StoredSessions> {
        self.stored.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn save(&self, stored: &mut StoredSessions) {
        stored.schema = SESSIONS_SCHEMA;
        if let Err(error) = write_state_file(&self.path, stored) {
            warn!("cannot save the page's logins: {error}");
        }
    }

    /// Begins a session, and returns its id.
    pub(super) fn begin(
        &self,
        caller: Caller,
        name: &str,
        now: Timestamp,
    ) -> Result<String, NodeError> {
        let (id, mut stored) = (random_hex_nonce()?, self.stored());
        let all = &mut stored.by_digest;
        all.retain(|_, session| session.is_current(now));
        let own = all.iter().filter(|(_, session)| session.token == caller.token);
        let oldest =
            own.clone().min_by_key(|(_, session)| session.began).map(|(key, _)| key.clone());
        if let Some(oldest) = oldest.filter(|_| own.count() >= MAX_SESSIONS_PER_PASSWORD) {
            all.remove(&oldest);
        }
        let typed_name = sanitize_and_truncate_line(name, 30);
        all.insert(key(&id), Session { token: caller.token, typed_name, began: now, notice: None });
        self.save(&mut stored);
        Ok(id)
    }

    /// The password is looked up each time, so revoking it ends its sessions.
    pub(super) fn find(
        &self,
        id: &str,
        secrets: &ListenerSecrets,
        now: Timestamp,
    ) -> Option<Login> {
        let stored = self.stored();
        let session = stored.by_digest.get(&key(id)).filter(|session| session.is_current(now))?;
        let caller = secrets.page_user_with_digest(session.token.as_ref()?)?;
        let name = caller.name.clone().unwrap_or_else(|| session.typed_name.clone());
        Some(Login { caller, name, form_token: digest("form", id) })
    }

    pub(super) fn end(&self, id: &str) {
        let mut stored = self.stored();
        if stored.by_digest.remove(&key(id)).is_some() {
            self.save(&mut stored);
        }
    }

    /// Stores the notice for the next page, and returns the one before it.
    pub(super) fn replace_notice(&self, id: &str, notice: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.stored().by_digest.get_mut(&key(id))?.notice, notice)
    }
}

pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let lines =
        headers.get_all(COOKIE).into_iter().filter_map(|line| str::from_utf8(line.as_bytes()).ok());
    let mut pairs = lines.flat_map(|line| line.split(';'));
    pairs.find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
}

/// Returns a random URL directory for a login. Browsers send a cookie to every port of a host, so only a
/// secret path keeps the session's cookie from other applications there.
pub(super) fn new_login_directory() -> Result<String, NodeError> {
    Ok(format!("{LOGIN_DIRECTORY_PREFIX}{}", random_hex_nonce()?))
}

/// Returns `path` without the directory of a login.
pub(super) fn strip_login_directory(path: &str) -> &str {
    let rest = path.strip_prefix('/').and_then(|rest| rest.strip_prefix(LOGIN_DIRECTORY_PREFIX));
    let rest = rest.map(|rest| rest.trim_start_matches(|letter: char| letter.is_ascii_hexdigit()));
    rest.filter(|rest| rest.starts_with('/')).unwrap_or(path)
}

/// Returns the `Set-Cookie` headers. Without `Path`, the session's cookie covers the directory to which the form
/// was sent, wherever a proxy serves the page.
pub(super) fn session_cookies(id: &str, is_secure: bool) -> [String; 2] {
    let (secure, secs) = (if is_secure { "; Secure" } else { "" }, SESSION_LIFETIME.as_secs());
    [
        format!("{SESSION_COOKIE}={id}; Max-Age={secs}; HttpOnly; SameSite=Lax{secure}"),
        format!("{FORM_COOKIE}=1; Max-Age={}; Path=/; SameSite=Lax", 365 * 24 * 3600),
    ]
}
