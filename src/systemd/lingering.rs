//! Lists the users with lingering enabled (`loginctl enable-linger`), whose service manager runs
//! from boot without a login session.

use zbus::OwnedObjectPath;

use super::{Systemd, SystemdError, failed, says, units::Look};

/// A user with lingering enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lingering {
    pub name: String,
    pub uid: u32,
}

impl Lingering {
    /// Returns the name of the system unit that runs this user's service manager.
    #[must_use]
    pub fn manager(&self) -> String {
        format!("user@{}.service", self.uid)
    }
}

impl Systemd {
    /// Returns all users with lingering enabled except root, sorted by name.
    pub async fn lingering(&self) -> Result<Vec<Lingering>, SystemdError> {
        let rows = match self.login().await?.list_users().await {
            Err(_) if self.is_without_logind().await => Vec::new(),
            rows => rows.map_err(failed("ListUsers"))?,
        };
        let mut found = Vec::new();
        for (uid, name, path) in rows.into_iter().filter(|(uid, ..)| *uid != 0) {
            match self.user(&path).await {
                Ok(look) if look.get("Linger") => found.push(Lingering { name, uid }),
                Ok(_) => {}
                // The user's last session has ended since the list was read.
                Err(error) if says(&error, "UnknownObject") => {}
                Err(error) => return Err(failed(format!("reading user {name}"))(error)),
            }
        }
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    async fn user(&self, path: &OwnedObjectPath) -> zbus::Result<Look> {
        let look = self.object("org.freedesktop.login1", path).await?;
        look.get_all("org.freedesktop.login1.User").await.map(Look)
    }
}
