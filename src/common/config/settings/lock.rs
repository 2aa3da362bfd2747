//! The keys of the reboot lock, and of the servers that hold it and know the fleet.
//!
//! The agent stores the sections that derive `Serialize`. A new key in one of them needs
//! `#[serde(default)]`.

use std::{path::PathBuf, time::Duration};

use lockkeeper_fleet::{missing::MissingMachinePolicy, record::DEFAULT_SECURITY_LIMIT_SECS};
use serde::{Deserialize, Serialize};

use crate::{
    address,
    choices::choices,
    keys::keys,
    names,
    value::{
        DAY, HOUR, MINUTE, SECOND, ZERO, boolean, duration, integer, keyword, optional,
        optional_path, strings, text,
    },
};

keys! {
    /// The [reboot lock](lock.md).
    #[derive(Serialize, Deserialize)]
    struct RebootLockSettings {
        /// Machines in the same group take turns. A machine in several groups (`["rack-a", "db"]`)
        /// begins when it is its turn in all of them.
        groups as "group": Vec<String> = strings(&["default"]), names::lock_groups();
        /// After a machine has released its slot, the next one of the group waits this long. etcd
        /// measures the time; its minimum is about 2 s.
        settle: Duration = ZERO, duration(ZERO, DAY);
        /// How long this machine normally needs its slot. After that, waiting machines mark it as
        /// overdue, by their own clocks.
        expected: Duration = HOUR, duration(MINUTE, 7 * DAY);
        /// What this machine does if an [overdue](lock.md#a-machine-that-does-not-come-back)
        /// machine holds the slot: `"wait"` until that machine is back or an administrator unlocks
        /// it, or `"quarantine"` it and begin anyway.
        on_overdue: OnOverdue = OnOverdue::Wait, keyword();
        /// With `"quarantine"`, how many overdue machines may be down in addition to the group's
        /// max.
        max_quarantined: u32 = 1, integer(1, 1000);
    }

    /// The connection to [etcd](etcd.md), for strategy `"etcd-lock"`.
    #[derive(Serialize, Deserialize)]
    struct EtcdSettings {
        /// The members of etcd. Put IPv6 addresses in brackets: `http://[2001:db8::1]:2379`.
        endpoints: Vec<String> = strings(&["http://127.0.0.1:2379"]), address::etcd_endpoints();
        /// The prefix of all keys.
        prefix: String = "/lockkeeper/v1".to_owned(),
            text("`/`, then letters, digits, `.`, `_`, `-` and `/`", names::etcd_prefix);
        /// Time limit for one request.
        timeout: Duration = 5 * SECOND, duration(Duration::from_millis(100), MINUTE);
        /// The CA of etcd's certificate (PEM): required with `https://` endpoints, refused with
        /// `http://`. The system's own CAs are not used.
        ca_file: Option<PathBuf> = None, optional_path();
        /// This machine's certificate (PEM), if etcd requires one. Needs `etcd.key_file`.
        cert_file: Option<PathBuf> = None, optional_path();
        /// The certificate's private key (PEM, not encrypted).
        key_file: Option<PathBuf> = None, optional_path();
        /// This machine's user in etcd, if etcd has users. Needs `etcd.password_file`.
        user: Option<String> = None, optional("text without blanks and `:`", names::etcd_user);
        /// The file with the password, on one line.
        password_file: Option<PathBuf> = None, optional_path();
    }

    /// This machine's part in the [fleet](fleet.md).
    struct FleetSettings {
        /// With strategy `"etcd-lock"`, a machine's record is
        /// [deleted](lock.md#machines-that-come-and-go) when it has not reported for this long and
        /// holds no slot. `"0s"`: never.
        forget_after: Duration = 30 * DAY, duration(ZERO, 3650 * DAY);
        /// With strategy `"etcd-lock"`, the slot of a machine that has not reported for this long
        /// is freed, but not before its `lock.expected` has passed. The machine may be halfway
        /// through an update: read about [the risks](lock.md#machines-that-come-and-go) first.
        /// `"0s"`: never.
        free_slots_after: Duration = ZERO, duration(ZERO, 3650 * DAY);
        /// Where a machine with strategy `"off"` or `"reboot"`
        /// [reports](audit.md#looking-before-updating). The hub is the one at `fleet_lock.url`.
        report_to: ReportTarget = ReportTarget::None, keyword();
        /// Whether this machine watches its services, containers and probes between cycles, and
        /// [waits](lock.md#machines-that-are-out-of-service) while its update would leave only half
        /// of its group in service, or less. `rebootctl init` and `join` set it on new machines.
        keep_majority: bool = false, boolean();
        /// Whether this machine carries out the fleet's [urgent fixes](urgent.md#on-all-machines):
        /// `rebootctl apply PACKAGE --fleet` and `--group`.
        accept_orders: bool = true, boolean();
        /// A security update that has waited this long is a [problem](problems.md). `"0s"`: no
        /// limit. Above 35 days, it is also how old a [mirror](packages.md#a-source-of-security-fixes) may be.
        security_limit: Duration = Duration::from_secs(DEFAULT_SECURITY_LIMIT_SECS),
            duration(ZERO, 365 * DAY);
    }

    /// The connection to a [FleetLock server](fleet-lock.md), for strategy `"fleet-lock"`.
    #[derive(Serialize, Deserialize)]
    struct FleetLockSettings {
        /// The server's base URL (everything before `/v1/pre-reboot`), such as
        /// `"https://lock.example.com"`. Required with that strategy.
        url: String = String::new(), address::fleet_lock_url();
        /// An HTTP proxy for this server. The environment's is never used for the lock.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        proxy: String = String::new(), address::full_url("http://proxy.example.com:3128");
        /// A file with a token, sent as `Authorization: Bearer`. It is read again for each request.
        token_file: Option<PathBuf> = None, optional_path();
        /// The CA of the server's certificate, instead of the system's CAs.
        ca_file: Option<PathBuf> = None, optional_path();
        /// This machine's certificate, if the server requires one. Needs `fleet_lock.key_file`.
        cert_file: Option<PathBuf> = None, optional_path();
        /// The certificate's private key.
        key_file: Option<PathBuf> = None, optional_path();
        /// Time between two requests for a slot, plus up to a tenth, unless the server sets it
        /// (`Retry-After`).
        interval: Duration = 30 * SECOND, duration(SECOND, 10 * MINUTE);
        /// Time limit for one request. A server may drain the machine before it answers.
        timeout: Duration = MINUTE, duration(SECOND, 30 * MINUTE);
    }

    /// What this machine tells [load balancers](load-balancers.md), with strategy `"etcd-lock"`.
    struct BalancerSettings {
        /// The address at which load balancers reach this machine, without a port. If it is empty:
        /// the address from which the machine connects to etcd.
        address: Option<String> = None, optional("IP address, host name", address::host);
    }
}

choices! {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    OnOverdue, "overdue policy": { Wait = "wait", Quarantine = "quarantine" }
    ReportTarget, "report target": { None = "none", Etcd = "etcd", Hub = "hub" }
}

impl RebootLockSettings {
    /// Returns how many overdue slot holders this node may disregard when it takes the lock.
    #[must_use]
    pub const fn quarantine_limit(&self) -> u32 {
        match self.on_overdue {
            OnOverdue::Wait => 0,
            OnOverdue::Quarantine => self.max_quarantined,
        }
    }
}

impl FleetSettings {
    /// Returns how to treat machines that have stopped reporting.
    #[must_use]
    pub fn missing_machine_policy(&self) -> MissingMachinePolicy {
        let [forget_after, free_slots_after] = [self.forget_after, self.free_slots_after]
            .map(|time| (!time.is_zero()).then_some(time));
        MissingMachinePolicy { forget_after, free_slots_after }
    }
}
