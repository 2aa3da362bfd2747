//! The conditions that only `rebootctl doctor` looks for. docs/doctor.md is generated from this table.
#![expect(clippy::doc_markdown, reason = "the manual has no code style for the names of products")]

use serde::{Deserialize, Serialize};

/// The severity of a `doctor` finding, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FindingSeverity {
    /// The check found no problem.
    Ok,
    /// Information that needs no action.
    Note,
    /// Updates work now, but will stop working eventually or after the next failure.
    Warning,
    /// Machines cannot take their turn to update, or will not be safe when they do.
    Trouble,
}

macro_rules! finding_codes {
    ($($(#[$doc:meta])* $word:ident = $code:literal, $severity:ident;)*) => {
        #[derive(Clone, Copy, Debug)]
        pub enum FindingCode {
            $($(#[$doc])* $word,)*
        }

        impl FindingCode {
            #[must_use]
            pub const fn code(self) -> &'static str {
                match self { $(Self::$word => $code,)* }
            }

            #[must_use]
            pub const fn severity(self) -> FindingSeverity {
                match self { $(Self::$word => FindingSeverity::$severity,)* }
            }
        }
    };
}

finding_codes! {
    // # Findings about etcd

    /// All voting members are healthy, and there is a leader.
    EtcdWell = "etcd-well", Ok;
    /// No member responds. The text says why for each endpoint.
    EtcdUnreachable = "etcd-unreachable", Trouble;
    /// Too few voting members respond, they see no leader, and nothing responds at the other
    /// members' addresses. So nothing can be locked or unlocked. See [Lost
    /// quorum](etcd-fleet.md#lost-quorum).
    QuorumLost = "quorum-lost", Trouble;
    /// Too few members can be queried to tell whether there is a quorum: one refuses the request,
    /// is behind a firewall, or has a name that cannot be resolved here. `doctor` recommends
    /// nothing that would harm a healthy cluster.
    QuorumUnknown = "quorum-unknown", Trouble;
    /// Enough members respond, but they see no leader: they cannot reach each other's peer
    /// addresses, or an election is under way.
    NoLeader = "no-leader", Trouble;
    /// A voting member does not respond. Machines with a member do not reboot until it does, or
    /// until it is removed.
    MemberSilent = "member-silent", Trouble;
    /// Another server responds at a voting member's address, or the member cannot be queried from
    /// here. The member may be healthy, so do not remove it.
    MemberUnseen = "member-unseen", Trouble;
    /// etcd shows the state of its members only to its user root
    /// ([releases](etcd.md#what-the-role-may-not-do)). So versions, sizes, lags and the leader are
    /// not known. The lock works.
    MembersHalfSeen = "members-half-seen", Note;
    /// etcd does not show this user the list of its members. `doctor` assumes that the endpoints
    /// are all of them.
    MembersUnlisted = "members-unlisted", Warning;
    /// A member was added, but never started.
    MemberUnstarted = "member-unstarted", Trouble;
    /// A member responds, but is not healthy: it sees no leader, or is far behind the others.
    MemberIll = "member-ill", Trouble;
    /// A member has no vote yet. You can promote it. It is trouble if machines wait for that.
    Learner = "learner", Note;
    /// A learner does not respond, or is not healthy. It is trouble if machines wait for it.
    LearnerIll = "learner-ill", Warning;
    /// A configured endpoint does not belong to any member of this cluster. It is trouble if machines
    /// [wait for that member](etcd-fleet.md#one-and-two-members).
    EndpointDead = "endpoint-dead", Warning;
    /// This machine has a member, and fewer endpoints than etcd has voters. It could not tell a repair
    /// from a smaller cluster.
    EndpointMissing = "endpoint-missing", Warning;
    /// The alarm NOSPACE: the database has reached its quota. Nothing can be written until you
    /// compact it and disarm the alarm.
    AlarmNoSpace = "alarm-no-space", Trouble;
    /// The alarm CORRUPT: a member's data differs from the others'.
    AlarmCorrupt = "alarm-corrupt", Trouble;
    /// Another alarm is raised.
    Alarm = "alarm", Trouble;
    /// A member is older than etcd 3.4, as Ubuntu 22.04's package is. Upgrade with etcd's own
    /// releases, one minor version at a time, or use [the hub](first-fleet.md).
    VersionUnsupported = "version-unsupported", Trouble;
    /// The members' versions differ in more than the patch level: an upgrade was not completed.
    VersionsMixed = "versions-mixed", Warning;
    /// A database uses 80 % of its quota or more. Before 3.6, etcd does not report its quota; then
    /// `doctor` assumes the default of 2 GiB.
    NearlyFull = "nearly-full", Warning;
    /// The cluster has only one member. Reboots are safe, but if its disk fails, the data is lost.
    OneMember = "one-member", Note;
    /// The cluster has two members, and needs both: see [One and two
    /// members](etcd-fleet.md#one-and-two-members).
    TwoMembers = "two-members", Warning;
    /// An even number of voters tolerates no more failures than one voter less.
    EvenVoters = "even-voters", Note;
    /// A member runs on this machine. So the machine reboots only while all voters are healthy.
    MemberHere = "member-here", Note;
    /// Too many members run on this machine. If it went down, the others would lose their quorum,
    /// so it never reboots.
    MembersCrowded = "members-crowded", Trouble;
    /// lockkeeper cannot tell whether a member runs on this machine, so the machine does not
    /// reboot.
    PlaceUnknown = "place-unknown", Warning;

    // # Findings about the lock

    /// The lock can be read and is not halted, and no holder is missing.
    LockWell = "lock-well", Ok;
    /// The lock cannot be read, or was written by a newer lockkeeper.
    LockUnreadable = "lock-unreadable", Trouble;
    /// The group is halted. This is trouble after a failed update, and a warning if an
    /// administrator has halted it.
    Halted = "halted", Warning;
    /// The update of a machine with a slot has failed. The machine keeps the slot until it is
    /// repaired.
    HolderFailed = "holder-failed", Trouble;
    /// A machine has held its slot for longer than expected. Its agent still reports.
    HolderOverdue = "holder-overdue", Warning;
    /// A machine with a slot has not reported since its reboot began. This is trouble when it is
    /// overdue.
    HolderDown = "holder-down", Warning;
    /// A machine with a slot does not report, and had not announced a reboot. A hub's client need
    /// not report until it is overdue, or has held the slot for an hour.
    HolderGhost = "holder-ghost", Trouble;
    /// A machine with a slot does not report, but another one with the same name does: it got a new
    /// machine id while it held the slot, and will never release the slot under the old one.
    HolderReplaced = "holder-replaced", Trouble;
    /// Several machines [share a machine id](lock.md#clones), so the fleet and its load balancers
    /// see only one of them.
    DuplicateMachineId = "duplicate-machine-id", Trouble;
    /// A slot was taken with `rebootctl lock`. No agent will release it.
    HeldByHand = "held-by-hand", Note;
    /// An [open problem](problems.md) that no other finding reports. It is trouble if it is an
    /// alarm.
    FleetProblem = "fleet-problem", Warning;
    /// The hub lets any machine lift halts, or this machine's agent has an administrator's token:
    /// [rights](hub.md#rights).
    HubRights = "hub-rights", Warning;
    /// No [messages](messages.md) are set up, here or on the hub, so alarms go only to the journal and to
    /// root's mail.
    NoMessages = "no-messages", Warning;
    /// [Messages](messages.md#when-sending-fails) cannot be delivered; they are tried again.
    NotifyFailed = "notify-failed", Warning;
    /// A machine without a slot does not report: it is down, or its agent has stopped. Its record
    /// is forgotten after `fleet.forget_after`.
    NodeSilent = "node-silent", Warning;
    /// This is the old id of a machine that now has a new one. You can delete the record.
    NodeReplaced = "node-replaced", Note;

    // # Findings about this machine

    /// The agent runs, and the clock is synchronised.
    MachineWell = "machine-well", Ok;
    /// The configuration has errors; without it the lock is not examined.
    ConfigurationBad = "configuration-bad", Trouble;
    /// The strategy is `off`, so no updates are installed here.
    StrategyOff = "strategy-off", Note;
    /// The strategy is `reboot`, so this machine shares no lock with others.
    NoFleet = "no-fleet", Note;
    /// `lockkeeperd` does not respond on the system bus.
    AgentSilent = "agent-silent", Trouble;
    /// You may not read the key or password for etcd. Halts, and a lock that the agent cannot
    /// reach, are still reported; etcd's members and other machines' slots are not.
    EtcdNotExamined = "etcd-not-examined", Note;
    /// The kernel comes from an archive that `packages.origins` excludes (Proxmox VE, Raspberry Pi
    /// OS, Armbian). The command is the line that allows it.
    KernelLeftOut = "kernel-left-out", Warning;
    /// The machine has [too little memory or disk space](small-servers.md) for common updates, so
    /// they will wait.
    SmallMachine = "small-machine", Warning;
    /// `/var/lib/lockkeeper-executor` is a symbolic link, so systemd does not start the executor.
    /// The commands replace it with a bind mount.
    FolderMoved = "folder-moved", Trouble;
    /// `/usr` or `/var/lib` is kept in memory (a live system, an overlay on a tmpfs), so updates
    /// would be lost at the next boot. lockkeeper installs nothing, and reboots only on request.
    RootForgets = "root-forgets", Trouble;
    /// In the last week, this machine [rebooted or lost power without a
    /// slot](by-hand.md#a-bare-reboot), so it was not drained, and others may have been down too.
    DownWithoutSlot = "down-without-slot", Warning;
    /// The machine reboots by itself, but its boot may wait for the passphrase of an encrypted
    /// volume.
    BootPassphrase = "boot-passphrase", Warning;
    /// Updates have kept files that you had edited, and left the new defaults beside them
    /// (`.dpkg-dist`, `.ucf-dist`).
    NewDefaults = "new-defaults", Note;
    /// An update has kept a file of ucf that you had never edited, so it
    /// [misses its updates](upgrading.md#from-04).
    KeptByMistake = "kept-by-mistake", Warning;
    /// This machine takes its turn even while the others of its group are
    /// [out of service](lock.md#machines-that-are-out-of-service).
    IgnoresOutages = "ignores-outages", Note;
    /// lockkeeper has never rebooted this machine. [Rehearse it](reboots.md#rehearsing-one) by day,
    /// to see what does not come back.
    NeverRebooted = "never-rebooted", Note;
    /// timedated says that the clock is not synchronised. The lock does not compare clocks, but
    /// windows and freeze dates depend on this one.
    ClockUnsynchronised = "clock-unsynchronised", Warning;
    /// timedated cannot be queried.
    ClockUnknown = "clock-unknown", Note;
    /// A [check](health.md) in `health.d`, or the program of a probe, cannot be run because of its
    /// file's permissions or its `#!` line. No update begins until you fix that. Run `doctor` as
    /// root: other users may not see all of these.
    CheckCannotRun = "check-cannot-run", Trouble;
    /// The same for a [hook](hooks.md). `rebootctl hooks` lists all.
    HookCannotRun = "hook-cannot-run", Trouble;
    /// This machine is a member of a [database or queue cluster](clusters.md), and the hook for it is
    /// not enabled. So a machine may go while another member is down. Only root sees all of these.
    ClusterWithoutHook = "cluster-without-hook", Warning;
    /// A shipped hook could not do its job, and has let the update go on: the Alertmanager's [has set
    /// no silence](silences.md), for example.
    HookWarns = "hook-warns", Warning;
    /// A [shipped drain](hooks.md#shipped-hooks) lacks some of its links. This is a warning;
    /// `rebootctl hooks enable NAME` adds them.
    DrainHalfLinked = "drain-half-linked", Warning;
    /// The same, but it drains and lacks the link in `in-service`, so the machine stays drained
    /// after an update.
    DrainNeverUndone = "drain-never-undone", Trouble;
    /// The agent or a probe cannot read or use a file that the configuration names: a certificate,
    /// a token, a webhook's URL or template. Only root sees it.
    FileUnusable = "file-unusable", Trouble;
    /// One of [your checks](health.md) is failing, or sshd or a mail server [does not
    /// greet](reachability.md#limits) the machine itself. A check that fails before an update is ignored
    /// after it, so a misspelt check has no effect. Only root and the group `lockkeeper` see it.
    CheckFails = "check-fails", Warning;
    /// Any reboot [loses this workload](workloads.md#before-the-reboot) or makes it conflict with
    /// another one; or a user's manager or Podman does not respond, so updates ignore it. Only root
    /// and the group `lockkeeper` see this.
    WorkloadAtRisk = "workload-at-risk", Warning;
    /// unattended-upgrades installs updates as well as lockkeeper: apt's timer starts it, or it
    /// runs at shutdown (`InstallOnShutdown`). Switch over:
    /// [migrating](migrating.md#from-unattended-upgrades).
    UnattendedUpgradesRuns = "unattended-upgrades-runs", Warning;
    /// The same, and it also reboots the machine.
    UnattendedUpgradesReboots = "unattended-upgrades-reboots", Trouble;
    /// unattended-upgrades was switched off for lockkeeper, but the strategy is `off`.
    NobodyUpdates = "nobody-updates", Warning;
    /// cron-apt is configured to install updates. (By default it only downloads them, which is not
    /// reported.)
    CronAptRuns = "cron-apt-runs", Warning;
    /// A user has requested an update at the next reboot from PackageKit. It would be installed in
    /// lockkeeper's reboot, while this machine holds its slot.
    PackageKitWaits = "package-kit-waits", Warning;
    /// PackageKit is installed, and a user could request such an update. Servers rarely need it.
    PackageKit = "package-kit", Note;
    /// snapd updates this machine's snaps on its own schedule. They can [take their
    /// turn](snaps.md).
    SnapsRefresh = "snaps-refresh", Note;
    /// `containers.update` is set, but Watchtower or `podman-auto-update.timer` updates containers too.
    ContainerUpdaterRuns = "container-updater-runs", Warning;
    /// apt's configuration cannot be read.
    NeighboursUnknown = "neighbours-unknown", Note;
    /// Checks or downloads have failed for a day.
    NoUpdates = "no-updates", Warning;
}
