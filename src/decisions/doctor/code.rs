//! The codes of all findings. docs/doctor.md is generated from their descriptions.
#![expect(clippy::doc_markdown, reason = "the manual has no code style for the names of products")]

use lockkeeper_core::cycle::verdict::VerdictCode;

macro_rules! finding_codes {
    ($($(#[$doc:meta])* $word:ident = $code:literal;)*) => {
        #[derive(Clone, Copy, Debug)]
        pub(super) enum FindingCode {
            $($(#[$doc])* $word,)*
            /// The agent reports this verdict.
            Verdict(VerdictCode),
        }

        impl FindingCode {
            pub(super) const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$word => $code,)*
                    Self::Verdict(verdict) => verdict.code(),
                }
            }
        }
    };
}

finding_codes! {
    // # Findings about etcd

    /// All voting members are healthy, and there is a leader.
    EtcdWell = "etcd-well";
    /// No member responds. The text says why for each endpoint.
    EtcdUnreachable = "etcd-unreachable";
    /// Too few voting members respond, they see no leader, and nothing responds at the other
    /// members' addresses. So nothing can be locked or unlocked. See [Lost
    /// quorum](etcd-fleet.md#lost-quorum).
    QuorumLost = "quorum-lost";
    /// Too few members can be queried to tell whether there is a quorum: one refuses the request,
    /// is behind a firewall, or has a name that cannot be resolved here. `doctor` recommends
    /// nothing that would harm a healthy cluster.
    QuorumUnknown = "quorum-unknown";
    /// Enough members respond, but they see no leader: they cannot reach each other's peer
    /// addresses, or an election is under way.
    NoLeader = "no-leader";
    /// A voting member does not respond. Machines with a member do not reboot until it does, or
    /// until it is removed.
    MemberSilent = "member-silent";
    /// Another server responds at a voting member's address, or the member cannot be queried from
    /// here. The member may be healthy, so do not remove it.
    MemberUnseen = "member-unseen";
    /// etcd shows the state of its members only to its user root
    /// ([releases](etcd.md#what-the-role-may-not-do)). So versions, sizes, lags and the leader are
    /// not known. The lock works.
    MembersHalfSeen = "members-half-seen";
    /// etcd does not show this user the list of its members. `doctor` assumes that the endpoints
    /// are all of them.
    MembersUnlisted = "members-unlisted";
    /// A member was added, but never started.
    MemberUnstarted = "member-unstarted";
    /// A member responds, but is not healthy: it sees no leader, or is far behind the others.
    MemberIll = "member-ill";
    /// A member has no vote yet. You can promote it.
    Learner = "learner";
    /// A learner does not respond, or is not healthy. Nothing waits for it.
    LearnerIll = "learner-ill";
    /// A configured endpoint does not belong to any member of this cluster.
    EndpointDead = "endpoint-dead";
    /// The alarm NOSPACE: the database has reached its quota. Nothing can be written until you
    /// compact it and disarm the alarm.
    AlarmNoSpace = "alarm-no-space";
    /// The alarm CORRUPT: a member's data differs from the others'.
    AlarmCorrupt = "alarm-corrupt";
    /// Another alarm is raised.
    Alarm = "alarm";
    /// A member is older than etcd 3.4, as Ubuntu 22.04's package is. Upgrade with etcd's own
    /// releases, one minor version at a time, or use [the hub](first-fleet.md).
    VersionUnsupported = "version-unsupported";
    /// The members' versions differ in more than the patch level: an upgrade was not completed.
    VersionsMixed = "versions-mixed";
    /// A database uses 80 % of its quota or more. Before 3.6, etcd does not report its quota; then
    /// `doctor` assumes the default of 2 GiB.
    NearlyFull = "nearly-full";
    /// The cluster has only one member. Reboots are safe, but if its disk fails, the data is lost.
    OneMember = "one-member";
    /// The cluster has two members, and needs both: see [One and two
    /// members](etcd-fleet.md#one-and-two-members).
    TwoMembers = "two-members";
    /// An even number of voters tolerates no more failures than one voter less.
    EvenVoters = "even-voters";
    /// A member runs on this machine. So the machine reboots only while all voters are healthy.
    MemberHere = "member-here";
    /// Too many members run on this machine. If it went down, the others would lose their quorum,
    /// so it never reboots.
    MembersCrowded = "members-crowded";
    /// lockkeeper cannot tell whether a member runs on this machine, so the machine does not
    /// reboot.
    PlaceUnknown = "place-unknown";

    // # Findings about the lock

    /// The lock can be read and is not halted, and no holder is missing.
    LockWell = "lock-well";
    /// The lock cannot be read, or was written by a newer lockkeeper.
    LockUnreadable = "lock-unreadable";
    /// The group is halted. This is trouble after a failed update, and a warning if an
    /// administrator has halted it.
    Halted = "halted";
    /// The update of a machine with a slot has failed. The machine keeps the slot until it is
    /// repaired.
    HolderFailed = "holder-failed";
    /// A machine has held its slot for longer than expected. Its agent still reports.
    HolderOverdue = "holder-overdue";
    /// A machine with a slot has not reported since its reboot began. This is trouble when it is
    /// overdue.
    HolderDown = "holder-down";
    /// A machine with a slot does not report, and had not announced a reboot. A hub's client need
    /// not report until it is overdue, or has held the slot for an hour.
    HolderGhost = "holder-ghost";
    /// A machine with a slot does not report, but another one with the same name does: it got a new
    /// machine id while it held the slot, and will never release the slot under the old one.
    HolderReplaced = "holder-replaced";
    /// Several machines [share a machine id](lock.md#clones), so the fleet and its load balancers
    /// see only one of them.
    DuplicateMachineId = "duplicate-machine-id";
    /// A slot was taken with `rebootctl lock`. No agent will release it.
    HeldByHand = "held-by-hand";
    /// An [open problem](problems.md) that no other finding reports. It is trouble if it is an
    /// alarm.
    FleetProblem = "fleet-problem";
    /// The hub lets any machine lift halts, or this machine's agent has an administrator's token:
    /// [rights](hub.md#rights).
    HubRights = "hub-rights";
    /// No [messages](messages.md) are set up, here or on the hub, so nobody is told of a failed
    /// update.
    NoMessages = "no-messages";
    /// [Messages](messages.md#when-sending-fails) cannot be delivered; they are tried again.
    NotifyFailed = "notify-failed";
    /// A machine without a slot does not report: it is down, or its agent has stopped. Its record
    /// is forgotten after `fleet.forget_after`.
    NodeSilent = "node-silent";
    /// This is the old id of a machine that now has a new one. You can delete the record.
    NodeReplaced = "node-replaced";

    // # Findings about this machine

    /// The agent runs, and the clock is synchronised.
    MachineWell = "machine-well";
    /// The configuration has errors; without it the lock is not examined.
    ConfigurationBad = "configuration-bad";
    /// The strategy is `off`, so no updates are installed here.
    StrategyOff = "strategy-off";
    /// The strategy is `reboot`, so this machine shares no lock with others.
    NoFleet = "no-fleet";
    /// `lockkeeperd` does not respond on the system bus.
    AgentSilent = "agent-silent";
    /// You may not read the key or password for etcd. Halts, and a lock that the agent cannot
    /// reach, are still reported; etcd's members and other machines' slots are not.
    EtcdNotExamined = "etcd-not-examined";
    /// The kernel comes from an archive that `packages.origins` excludes (Proxmox VE, Raspberry Pi
    /// OS, Armbian). The command is the line that allows it.
    KernelLeftOut = "kernel-left-out";
    /// Packages of the staged update could not be saved, so a rollback cannot restore them.
    /// `rebootctl plan` lists them, with the reasons.
    NoRollback = "no-rollback";
    /// `/var/lib/lockkeeper-executor` is a symbolic link, so systemd does not start the executor.
    /// The commands replace it with a bind mount.
    FolderMoved = "folder-moved";
    /// `/usr` or `/var/lib` is kept in memory (a live system, an overlay on a tmpfs), so updates
    /// would be lost at the next boot. lockkeeper installs nothing, and reboots only on request.
    RootForgets = "root-forgets";
    /// In the last week, this machine [rebooted or lost power without a
    /// slot](by-hand.md#a-bare-reboot), so it was not drained, and others may have been down too.
    DownWithoutSlot = "down-without-slot";
    /// The machine reboots by itself, but its boot may wait for the passphrase of an encrypted
    /// volume.
    BootPassphrase = "boot-passphrase";
    /// Updates have kept files that you had edited, and left the new defaults beside them
    /// (`.dpkg-dist`, `.ucf-dist`).
    NewDefaults = "new-defaults";
    /// This machine takes its turn even while the others of its group are
    /// [out of service](lock.md#machines-that-are-out-of-service).
    IgnoresOutages = "ignores-outages";
    /// lockkeeper has never rebooted this machine. [Rehearse it](reboots.md#rehearsing-one) by day,
    /// to see what does not come back.
    NeverRebooted = "never-rebooted";
    /// timedated says that the clock is not synchronised. The lock does not compare clocks, but
    /// windows and freeze dates depend on this one.
    ClockUnsynchronised = "clock-unsynchronised";
    /// timedated cannot be queried.
    ClockUnknown = "clock-unknown";
    /// A [check](health.md) in `health.d`, or the program of a probe, cannot be run because of its
    /// file's permissions. No update begins until you fix that. Run `doctor` as root: other users
    /// may not see all of these.
    CheckCannotRun = "check-cannot-run";
    /// The same for a [hook](hooks.md). `rebootctl hooks` lists all.
    HookCannotRun = "hook-cannot-run";
    /// A [shipped drain](hooks.md#shipped-hooks) lacks some of its links. This is a warning;
    /// `rebootctl hooks enable NAME` adds them.
    DrainHalfLinked = "drain-half-linked";
    /// The same, but it drains and lacks the link in `in-service`, so the machine stays drained
    /// after an update.
    DrainNeverUndone = "drain-never-undone";
    /// The agent or a probe cannot read or use a file that the configuration names: a certificate,
    /// a token, a webhook's URL or template. Only root sees it.
    FileUnusable = "file-unusable";
    /// One of [your checks](health.md) is failing. A check that fails before an update is ignored
    /// after it, so a misspelt check has no effect. Only root and the group `lockkeeper` see it.
    CheckFails = "check-fails";
    /// Any reboot [loses this workload](workloads.md#before-the-reboot) or makes it conflict with
    /// another one; or a user's manager or Podman does not respond, so updates ignore it. Only root
    /// and the group `lockkeeper` see this.
    WorkloadAtRisk = "workload-at-risk";
    /// unattended-upgrades installs updates as well as lockkeeper: apt's timer starts it, or it
    /// runs at shutdown (`InstallOnShutdown`). Switch over:
    /// [migrating](migrating.md#from-unattended-upgrades).
    UnattendedUpgradesRuns = "unattended-upgrades-runs";
    /// The same, and it also reboots the machine.
    UnattendedUpgradesReboots = "unattended-upgrades-reboots";
    /// unattended-upgrades was switched off for lockkeeper, but the strategy is `off`.
    NobodyUpdates = "nobody-updates";
    /// cron-apt is configured to install updates. (By default it only downloads them, which is not
    /// reported.)
    CronAptRuns = "cron-apt-runs";
    /// A user has requested an update at the next reboot from PackageKit. It would be installed in
    /// lockkeeper's reboot, while this machine holds its slot.
    PackageKitWaits = "package-kit-waits";
    /// PackageKit is installed, and a user could request such an update. Servers rarely need it.
    PackageKit = "package-kit";
    /// snapd updates this machine's snaps on its own schedule. They can [take their
    /// turn](snaps.md).
    SnapsRefresh = "snaps-refresh";
    /// apt's configuration cannot be read.
    NeighboursUnknown = "neighbours-unknown";
    /// Checks or downloads have failed for a day.
    NoUpdates = "no-updates";
}
