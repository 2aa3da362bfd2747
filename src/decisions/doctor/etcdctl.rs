//! Spells the commands with which an administrator reaches this etcd.

use lockkeeper_core::text::shell_quote;
use lockkeeper_fleet::quorum::{EtcdCluster, EtcdMember};

/// The options with which a command reaches the etcd under diagnosis.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Etcdctl {
    pub endpoints: Vec<String>,
    /// The options for TLS with their files: `("cacert", "/etc/lockkeeper/ca.pem")`.
    pub tls_files: Vec<(&'static str, String)>,
    /// The user, and the file with its password.
    pub login: Option<(String, String)>,
    /// etcd has users, and this one is not its root.
    pub needs_root: bool,
    /// `etcd-setup` has made this cluster, and knows the settings and certificates of a new member.
    pub is_from_setup_script: bool,
    /// The current revision, unless the history before it is compacted already.
    pub revision_to_compact: Option<i64>,
}

/// Quotes a name, path or URL for the shell, if it needs that.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let bare = text.replace(['/', ':', ',', '@'], "");
    if shell_quote(&bare) == bare { text.to_owned() } else { shell_quote(text) }
}

impl Etcdctl {
    fn tls_options(&self) -> String {
        self.tls_files
            .iter()
            .flat_map(|(name, file)| [format!(" --{name}="), shell_word(file)])
            .collect()
    }

    fn at(&self, endpoints: &[String]) -> String {
        format!("etcdctl --endpoints={}{}", shell_word(&endpoints.join(",")), self.tls_options())
    }

    fn logged_in_at(&self, endpoints: &[String]) -> String {
        let start = self.at(endpoints);
        let Some((user, file)) = &self.login else { return start };
        format!("ETCDCTL_PASSWORD=$(cat {}) {start} --user={}", shell_word(file), shell_word(user))
    }

    /// Returns `etcdctl` without a login, which would need a quorum.
    pub(super) fn anonymous(&self) -> String {
        self.at(&self.endpoints)
    }

    /// Returns `etcdctl` with the identity that `doctor` has.
    pub(super) fn own(&self) -> String {
        self.logged_in_at(&self.endpoints)
    }

    /// Returns `etcdctl` for a repair. It uses only voters that respond, because a learner refuses such requests.
    pub(super) fn admin(&self, cluster: &EtcdCluster) -> String {
        let is_voter = |id| cluster.voters().any(|member| member.id == id && member.status.is_ok());
        self.admin_at(&endpoints_of(cluster, is_voter), &self.endpoints)
    }

    /// Returns `etcdctl` for a promotion. Most releases of etcd lose the login when a follower passes that on.
    pub(super) fn admin_at_leader(&self, cluster: &EtcdCluster) -> String {
        let Some(leader) = cluster.leader() else { return self.admin(cluster) };
        self.admin_at(&endpoints_of(cluster, |id| id == leader.id), &leader.client_urls)
    }

    fn admin_at(&self, urls: &[String], otherwise: &[String]) -> String {
        let urls = if urls.is_empty() { otherwise } else { urls };
        if self.needs_root {
            format!("{} --user=root", self.at(urls))
        } else {
            self.logged_in_at(urls)
        }
    }

    /// Returns the options with which `rebootctl` reaches only `member`.
    pub(super) fn rebootctl_options(&self, member: &EtcdMember) -> String {
        let login = self.login.as_ref().map(|(user, file)| {
            format!(" --user={} --password-file={}", shell_word(user), shell_word(file))
        });
        format!(
            " --endpoint {}{}{}",
            shell_word(&member.client_urls.join(",")),
            self.tls_options(),
            login.unwrap_or_default()
        )
    }

    /// Returns `rebootctl doctor` as etcd's root.
    pub(super) fn doctor_as_root(&self) -> String {
        let (endpoints, tls) = (shell_word(&self.endpoints.join(",")), self.tls_options());
        format!(
            "rebootctl doctor --endpoint {endpoints}{tls} --user=root --password-file root.password"
        )
    }
}

fn endpoints_of(cluster: &EtcdCluster, is_wanted: impl Fn(u64) -> bool) -> Vec<String> {
    let wanted = cluster.endpoints.iter().filter(|one| one.member_id.clone().is_ok_and(&is_wanted));
    wanted.map(|one| one.url.clone()).collect()
}

pub(super) fn member_add_command(
    etcdctl: &Etcdctl,
    cluster: &EtcdCluster,
    name: &str,
    peer: &str,
) -> String {
    if etcdctl.is_from_setup_script {
        let file = shell_word(&format!("{name}.tgz"));
        return format!(
            "/usr/share/lockkeeper/etcd-setup replace {file}  # on that member's machine, with its \
             file from /root/etcd-ca"
        );
    }
    format!(
        "{} member add {} --learner --peer-urls={}  # then start it with its certificates, an empty \
         data directory and the settings that this prints, and run `rebootctl doctor` again",
        etcdctl.admin(cluster),
        shell_word(name),
        shell_word(peer)
    )
}

/// Returns the command that adds a member on `host`, with the scheme and port of the other peers.
pub(super) fn new_member_command(
    etcdctl: &Etcdctl,
    cluster: &EtcdCluster,
    name: &str,
    host: &str,
) -> String {
    let known = cluster.members.iter().find_map(|member| member.peer_urls.first());
    let scheme = known.and_then(|url| url.split_once("://")).map_or("http", |(scheme, _)| scheme);
    let port = known.and_then(|url| url.rsplit_once(':')).map_or("2380", |(_, port)| port);
    member_add_command(etcdctl, cluster, name, &format!("{scheme}://{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repairs_are_made_as_root_and_odd_paths_are_quoted() {
        let etcdctl = Etcdctl {
            endpoints: vec!["https://192.0.2.1:2379".to_owned()],
            tls_files: vec![("cacert", "/my files/ca".to_owned())],
            login: Some(("alice".to_owned(), "/etc/password".to_owned())),
            needs_root: true,
            ..Etcdctl::default()
        };
        let start = "etcdctl --endpoints=https://192.0.2.1:2379 --cacert='/my files/ca'";
        assert_eq!(
            etcdctl.own(),
            format!("ETCDCTL_PASSWORD=$(cat /etc/password) {start} --user=alice")
        );
        assert_eq!(etcdctl.admin(&EtcdCluster::default()), format!("{start} --user=root"));
    }
}
