//! Remembers who has used which line of the token files since the hub's start. Agents need not be
//! listed here, because their records say it.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Mutex, MutexGuard, PoisonError},
};

use super::rights::{Caller, ClientRole};

const MAX_USERS: usize = 20_000;

/// The digest of the last token, by node id or else by address, and by whether it was an administrator's.
type Users = BTreeMap<(String, bool), String>;

#[derive(Debug, Default)]
pub(super) struct TokenUsers(Mutex<Users>);

impl TokenUsers {
    pub(super) fn note(&self, caller: &Caller, peer: IpAddr) {
        let (Some(token), mut users) = (&caller.token, self.lock()) else { return };
        let user = (
            caller.node.clone().unwrap_or_else(|| peer.to_string()),
            caller.role == ClientRole::Administrator,
        );
        if users.len() < MAX_USERS || users.contains_key(&user) {
            users.insert(user, token.clone());
        }
    }

    /// Returns each user with its token's digest.
    pub(super) fn list(&self) -> Vec<(String, String)> {
        self.lock().iter().map(|((user, _), token)| (user.clone(), token.clone())).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Users> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
