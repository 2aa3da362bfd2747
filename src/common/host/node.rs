//! Identifies this node by its id, host name and addresses. The id is derived from the machine id,
//! so that other services cannot correlate it. Also looks up local users and generates nonces.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Read},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::{Path, PathBuf},
};

use hmac::{Hmac, KeyInit, Mac};
use lockkeeper_core::{
    cycle::identity::MachineFingerprint,
    digest::encode_hex,
    packages::{origin::LinuxDistribution, version::SoftwareVersions},
};
use sha2::{Digest as _, Sha256};

use super::hardware;
use crate::boot;

/// lockkeeper's application id, generated once with `systemd-id128 new`. Every node id is derived
/// from it, so it must never change.
const NODE_ID_APPLICATION_ID: [u8; 16] = [
    0x15, 0x26, 0xf2, 0xec, 0x29, 0xf3, 0x4a, 0x0e, 0x90, 0xc2, 0xc5, 0x98, 0xf6, 0x0b, 0xc7, 0x5c,
];

/// Zincati's application id. FleetLock servers identify a machine by the id derived from it.
/// Poseidon's server, for example, uses it to find the Kubernetes node to drain and uncordon.
const ZINCATI_APPLICATION_ID: [u8; 16] = [
    0xde, 0x35, 0x10, 0x6b, 0x6e, 0xc2, 0x46, 0x88, 0xb6, 0x3a, 0xfd, 0xda, 0xa1, 0x56, 0x67, 0x9b,
];

/// This node's id, name or addresses could not be read.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// A system file could not be read.
    #[error("cannot read {path}")]
    Read { path: PathBuf, source: io::Error },
    /// `/etc/machine-id` has not been set.
    #[error("{path} does not hold a machine id (32 hex digits); run systemd-machine-id-setup")]
    NoMachineId { path: PathBuf },
}

fn read_node_identity_file(path: &Path) -> Result<String, NodeError> {
    fs::read_to_string(path).map_err(|source| NodeError::Read { path: path.to_owned(), source })
}

/// Returns this node's id: 32 hex digits that are stable across boots and unique per machine id.
/// The machine id cannot be recovered from it.
pub fn read_own_node_id() -> Result<String, NodeError> {
    machine_id().map(|machine| derive_app_specific_id(machine, NODE_ID_APPLICATION_ID))
}

/// Returns the text that determines this node's position in rollouts. Unlike the node id, it differs
/// between clones that share a machine id. Only root can read the firmware's part of it.
pub fn rollout_id() -> Result<String, NodeError> {
    let firmware = fs::read_to_string("/sys/class/dmi/id/product_uuid").unwrap_or_default();
    let all = format!("{} {} {firmware}", read_own_node_id()?, host_name()?);
    Ok(encode_hex(&Sha256::digest(all)))
}

/// Returns the id that Zincati would use on this node.
pub fn zincati_id() -> Result<String, NodeError> {
    machine_id().map(|machine| derive_app_specific_id(machine, ZINCATI_APPLICATION_ID))
}

fn machine_id() -> Result<[u8; 16], NodeError> {
    let path = Path::new("/etc/machine-id");
    parse_machine_id(read_node_identity_file(path)?.trim())
        .ok_or_else(|| NodeError::NoMachineId { path: path.to_owned() })
}

/// Derives the node id from a machine id. Returns `None` if `machine` is not a valid machine id.
#[must_use]
pub fn id_from_machine_id(machine: &str) -> Option<String> {
    parse_machine_id(machine).map(|machine| derive_app_specific_id(machine, NODE_ID_APPLICATION_ID))
}

/// Returns this machine's cloud instance id, as recorded by cloud-init.
#[must_use]
pub fn cloud_instance_id() -> Option<String> {
    let text = fs::read_to_string("/var/lib/cloud/data/instance-id").ok()?;
    Some(text.trim()).filter(|id| is_shell_safe_name(id)).map(str::to_owned)
}

/// Returns whether `word` looks like an id or host name, with no characters that are special to a
/// shell.
#[must_use]
pub fn is_shell_safe_name(word: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    (1..=253).contains(&word.len()) && word.bytes().all(plain) && !word.starts_with('-')
}

/// Returns the kernel's host name.
pub fn host_name() -> Result<String, NodeError> {
    Ok(read_node_identity_file(Path::new("/proc/sys/kernel/hostname"))?.trim().to_owned())
}

/// Returns the properties that distinguish this machine from its clones.
pub fn machine_fingerprint() -> Result<MachineFingerprint, NodeError> {
    let container = boot::enclosing_container_type();
    Ok(MachineFingerprint {
        node: read_own_node_id()?,
        hardware: hardware::stable_mac_addresses(Path::new("/sys/class/net"), container.as_deref()),
        name: host_name()?,
        addresses: node_ip_addresses().unwrap_or_default().iter().map(IpAddr::to_string).collect(),
    })
}

/// Returns the versions of the agent, the operating system and the running kernel.
#[must_use]
pub fn running_software_versions() -> SoftwareVersions {
    let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    let system = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    let LinuxDistribution { id, codename, .. } = LinuxDistribution::parse_os_release(&release);
    SoftwareVersions {
        distribution: (!codename.is_empty()).then(|| format!("{id} {codename}")),
        agent: env!("CARGO_PKG_VERSION").to_owned(),
        system: system.unwrap_or("Linux").trim_matches(['"', '\'']).to_owned(),
        kernel: crate::boot::running_kernel_release(),
        release: None,
        channel: None,
    }
}

/// Returns the uid of a local user, or `None` if the user is not in `/etc/passwd`.
#[must_use]
pub fn uid_of_user(name: &str) -> Option<u32> {
    uid_and_gid_of_user(name).map(|(user, _)| user)
}

/// Returns the uid and primary gid of a local user.
#[must_use]
pub fn uid_and_gid_of_user(name: &str) -> Option<(u32, u32)> {
    uid_and_gid_from_passwd(&fs::read_to_string("/etc/passwd").unwrap_or_default(), name)
}

fn uid_and_gid_from_passwd(passwd: &str, name: &str) -> Option<(u32, u32)> {
    let mut rows = passwd.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let row = rows.find(|row| row.first() == Some(&name))?;
    Some((row.get(2)?.parse().ok()?, row.get(3)?.parse().ok()?))
}

/// Returns the name of a local user, or `None` if the uid is not in `/etc/passwd`.
#[must_use]
pub fn user_name_of_uid(id: u32) -> Option<String> {
    user_name_from_passwd(&fs::read_to_string("/etc/passwd").unwrap_or_default(), id)
}

fn user_name_from_passwd(passwd: &str, id: u32) -> Option<String> {
    let mut rows = passwd.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let id = id.to_string();
    rows.find(|row| row.get(2) == Some(&id.as_str())).map(|row| row[0].to_owned())
}

/// Returns 32 random hex digits.
pub fn random_hex_nonce() -> Result<String, NodeError> {
    let path = Path::new("/dev/urandom");
    let mut bytes = [0; 16];
    fs::File::open(path)
        .and_then(|mut file| file.read_exact(&mut bytes))
        .map_err(|source| NodeError::Read { path: path.to_owned(), source })?;
    Ok(encode_hex(&bytes))
}

/// Returns the node's IP addresses, IPv4 first, without loopback and link-local addresses.
pub fn node_ip_addresses() -> Result<Vec<IpAddr>, NodeError> {
    let v4 = parse_local_ipv4(&read_node_identity_file(Path::new("/proc/net/fib_trie"))?);
    // The file is absent when IPv6 is switched off.
    let v6 = fs::read_to_string("/proc/net/if_inet6").map(|text| parse_global_ipv6(&text));
    let v6 = v6.unwrap_or_default();
    Ok(v4.into_iter().map(IpAddr::V4).chain(v6.into_iter().map(IpAddr::V6)).collect())
}

fn parse_machine_id(text: &str) -> Option<[u8; 16]> {
    if text.len() != 32 || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    u128::from_str_radix(text, 16).ok().filter(|id| *id != 0).map(u128::to_be_bytes)
}

/// Implements `sd_id128_get_machine_app_specific(3)`: the HMAC-SHA256 of the application id, keyed
/// by the machine id, truncated to 128 bits and marked as a random (version 4) UUID.
fn derive_app_specific_id(machine: [u8; 16], application: [u8; 16]) -> String {
    // HMAC accepts keys of any length, so this cannot fail.
    let Ok(mut mac) = Hmac::<Sha256>::new_from_slice(&machine) else { return String::new() };
    mac.update(&application);
    let mut id: [u8; 16] = [0; 16];
    id.copy_from_slice(&mac.finalize().into_bytes()[..16]);
    id[6] = (id[6] & 0x0f) | 0x40;
    id[8] = (id[8] & 0x3f) | 0x80;
    encode_hex(&id)
}

/// Returns the addresses that `/proc/net/fib_trie` marks as `/32 host LOCAL`.
fn parse_local_ipv4(fib_trie: &str) -> BTreeSet<Ipv4Addr> {
    let mut last = None;
    let mut found = BTreeSet::new();
    for line in fib_trie.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            last = address.parse::<Ipv4Addr>().ok();
        } else if line == "/32 host LOCAL" {
            found.extend(last.filter(|a| !a.is_loopback() && !a.is_link_local()));
        }
    }
    found
}

/// Returns the addresses with global scope (`00`) in `/proc/net/if_inet6`.
fn parse_global_ipv6(if_inet6: &str) -> BTreeSet<Ipv6Addr> {
    let parse = |line: &str| {
        let mut columns = line.split_whitespace();
        let address = u128::from_str_radix(columns.next()?, 16).ok()?;
        let scope = columns.nth(2)?;
        (scope == "00").then(|| Ipv6Addr::from(address))
    };
    if_inet6.lines().filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn node_ids_match_systemd_id128() {
        let applications = [
            (read_own_node_id(), encode_hex(&NODE_ID_APPLICATION_ID)),
            (zincati_id(), encode_hex(&ZINCATI_APPLICATION_ID)),
        ];
        for (ours, application) in applications {
            let theirs = crate::command::HostCommand::new("systemd-id128")
                .args(["machine-id", "--app-specific"])
                .arg(application)
                .output()
                .await
                .unwrap();
            assert_eq!(ours.unwrap(), theirs.trim());
        }
    }

    #[test]
    fn passwd_lookup_needs_an_exact_match() {
        let passwd = "root:x:0:0::/root:/bin/sh\nnotlockkeeper:x:7:7:::\nlockkeeper:x:998:998:::\n";
        assert_eq!(uid_and_gid_from_passwd(passwd, "lockkeeper"), Some((998, 998)));
        assert_eq!(
            uid_and_gid_from_passwd("lockkeeper2:x:5:5\nx:lockkeeper:6:6\n", "lockkeeper"),
            None
        );
        assert_eq!(uid_and_gid_from_passwd("lockkeeper:x:many:1\n", "lockkeeper"), None);
        assert_eq!(user_name_from_passwd(passwd, 998).as_deref(), Some("lockkeeper"));
        assert_eq!(user_name_from_passwd(passwd, 99), None);
    }

    #[test]
    fn node_id_is_stable_for_a_fixed_machine_id() {
        let machine = parse_machine_id("00112233445566778899aabbccddeeff").unwrap();
        assert_eq!(
            derive_app_specific_id(machine, NODE_ID_APPLICATION_ID),
            "60f08ebe92944fd09e8eda652fec3d5a"
        );
    }

    #[test]
    fn unset_or_malformed_machine_id_is_rejected() {
        for text in [
            "",
            "uninitialized",
            "00000000000000000000000000000000",
            "0011",
            "+0112233445566778899aabbccddeeff",
        ] {
            assert_eq!(parse_machine_id(text), None, "{text}");
        }
    }

    #[test]
    fn own_ipv4_addresses_are_found_once_and_without_loopback() {
        let text = "Main:\n  +-- 0.0.0.0/0 3 0 5\n     |-- 0.0.0.0\n        /0 universe UNICAST\n     \
            +-- 192.0.2.0/24 2 0 2\n           |-- 192.0.2.0\n              /24 link UNICAST\n           \
            |-- 192.0.2.2\n              /32 host LOCAL\n        |-- 192.0.2.255\n           \
            /32 link BROADCAST\nLocal:\n        |-- 127.0.0.1\n           /32 host LOCAL\n        \
            |-- 192.0.2.2\n           /32 host LOCAL\n        |-- 169.254.3.4\n           /32 host LOCAL\n";
        assert_eq!(
            parse_local_ipv4(text).into_iter().collect::<Vec<_>>(),
            [Ipv4Addr::new(192, 0, 2, 2)]
        );
    }

    #[test]
    fn only_global_ipv6_addresses_count() {
        let text = "20010db8000000000000000000000002 04 40 00 82     eth0\n\
                    00000000000000000000000000000001 01 80 10 80       lo\n\
                    fe8000000000000000fc00fffe000001 04 40 20 80     eth0\n";
        let expected: Ipv6Addr = "2001:db8::2".parse().unwrap();
        assert_eq!(parse_global_ipv6(text).into_iter().collect::<Vec<_>>(), [expected]);
    }

    #[test]
    fn nonces_differ() {
        let (a, b) = (random_hex_nonce().unwrap(), random_hex_nonce().unwrap());
        assert_eq!(a.len(), 32);
        assert_ne!(a, b);
    }
}
