//! The arguments of `jindou cluster`.

use std::time::Duration;

use clap::{Args, Subcommand};
use jindou_api::Pause;
use jindou_core::util::units::duration_or_seconds;

use crate::config::Member;

/// Inspect and administer a running cluster.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Any node can serve these commands. Peers that do not respond to it in time are shown as offline.\n\nChanges require the manager token (managerToken, WK_MANAGERTOKEN). If none is set, they are\naccepted only on the node's own machine, from root or the node's user.\n\nExamples:\n  jindou cluster status\n  jindou cluster status --server http://10.0.0.2:5001 --token SECRET\n  jindou cluster wait                     run between nodes during a rolling restart\n  jindou cluster move 17 1001 1004        move slot 17 from node 1001 to node 1004\n  jindou cluster drain 1002               transfer leadership so that node 1002 can stop\n  jindou cluster resume 1002              undo the drain\n  jindou cluster add 1004@10.0.0.4        let node 1004 join at that address\n  jindou cluster remove 1002              remove node 1002 and its replicas\n  jindou cluster replace 1003 10.0.0.7:11110\n  jindou cluster recover 1001 --dry-run   plan a recovery from permanent quorum loss"
)]
pub struct ClusterArgs {
    /// HTTP API URL of any node [default: httpAddr of the local configuration]
    #[arg(long, value_name = "URL", global = true)]
    pub server: Option<String>,

    /// Manager token; prefer WK_MANAGERTOKEN or WK_MANAGERTOKEN_FILE, which other local users cannot see
    #[arg(long, value_name = "TOKEN", global = true)]
    pub token: Option<String>,

    /// Subcommand to run
    #[command(subcommand)]
    pub command: ClusterCommand,
}

/// The subcommands of `jindou cluster`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum ClusterCommand {
    /// Show nodes, slots and fault tolerance; exit status 1 when a slot or the metadata group is unavailable, or a disk is at its reserve
    Status {
        /// Print the response of /cluster/info, with the reason for exit status 1 in `problem`
        #[arg(long)]
        json: bool,
    },
    /// Wait until it is safe to restart the next node
    ///
    /// Succeeds once all nodes are online or healed, and every Raft group has a leader and all its replicas in sync.
    Wait {
        /// How long that must hold; nginx avoids a restarted node for 10 s by default
        #[arg(long, value_name = "DURATION", default_value = "11s", value_parser = duration_or_seconds)]
        stable: Duration,
        /// Fail if the cluster is not in that state after this time
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration_or_seconds)]
        timeout: Duration,
    },
    /// Move a slot from one node to another
    ///
    /// If both hold a replica and FROM is the leader, leadership is transferred. Otherwise TO
    /// receives a replica, and FROM drops its own once TO has caught up.
    Move {
        /// Slot number
        slot: u16,
        /// Source node ID
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        from: u16,
        /// Target node ID
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        to: u16,
    },
    /// Transfer all leadership away from a node so that it can be stopped safely
    ///
    /// Waits until other nodes lead all its slots, and fails if stopping it would lose quorum. The
    /// node keeps its replicas and stays drained across restarts until `resume`.
    Drain {
        /// Node ID
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        node: u16,
    },
    /// Make a drained node eligible for leadership again
    Resume {
        /// Node ID
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        node: u16,
    },
    /// Let a new node join at an address
    ///
    /// The node must join within an hour, and may already be waiting. Not needed with cluster.secret or cluster.tls.
    Add {
        /// The node's ID and its cluster.serverAddr; the default port is 11110
        #[arg(value_name = "ID@HOST[:PORT]", value_parser = Member::parse)]
        node: Member,
    },
    /// Remove a node from the cluster
    ///
    /// Its replicas move to spare nodes. Without one they are dropped, and the command warns first. If the cluster would
    /// then tolerate no failure, it asks for confirmation at a terminal.
    ///
    /// Waits for completion. The removal continues if this command is interrupted; `keep` cancels
    /// it.
    Remove {
        /// Node ID
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        node: u16,
        /// Start the removal without waiting for it
        #[arg(long)]
        no_wait: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Cancel a removal that is still in progress
    Keep {
        /// Node ID
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        node: u16,
    },
    /// Change a node's address after moving it or replacing its machine
    Replace {
        /// Node ID
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        node: u16,
        /// New peer address of the node
        #[arg(value_name = "HOST:PORT")]
        addr: String,
    },
    /// Compare the replicas of every slot; exit status 1 unless all are consistent
    ///
    /// Each replica hashes its state at the same log index while writes continue. This reads all data on every node.
    Verify {
        /// Only the Raft group of this slot; 65535 is the metadata group
        #[arg(long)]
        slot: Option<u16>,
    },
    /// Let a node on a copied data directory join without waiting for all members
    ///
    /// Safe only if the node has not run since the copy was made. An outdated copy can lose acknowledged messages.
    Confirm {
        /// ID of the node that receives the request
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        node: u16,
    },
    /// Resume what a restore or a migration has paused; `status` lists it
    ///
    /// `logins` admits users again, once you have repeated recent removals and revocations.
    /// `retention` lets the policies trim at once. `integrations` ends a drill: every node restarts and applies all its
    /// settings. `clients` serves before the restored erasures are done. `writes` abandons `jindou import --follow`.
    /// `conversion` serves the result of a conversion that has reported missing data.
    Unpause {
        /// What to resume
        #[arg(value_parser = Pause::ALL.map(Pause::name))]
        what: String,
    },
    /// Choose which side of a history fork to keep
    ///
    /// Stop the nodes of the other side first. A side with a quorum removes them; a node without one continues as a new
    /// cluster. No data directory is deleted.
    ResolveFork {
        /// ID of the node whose history is kept; it must be the node that receives the request
        #[arg(long, value_name = "NODE", value_parser = clap::value_parser!(u16).range(1..=1023))]
        keep: u16,
    },
    /// Recover from permanent quorum loss: the running nodes continue as a new cluster
    ///
    /// Prints the plan first. Slots that have a quorum are unchanged. Each other slot continues from
    /// its most complete replica on any running node, and may lose the messages acknowledged shortly
    /// before the failure. Nodes that are not running rejoin with empty data directories.
    Recover(RecoverArgs),
}

/// The arguments of `jindou cluster recover`.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoverArgs {
    /// ID of the node that receives the request, as a safeguard
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
    pub(super) node: u16,
    /// Print the plan and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Proceed only if the plan still has this ID
    #[arg(long, value_name = "ID")]
    pub(super) plan: Option<String>,
    /// Proceed although the plan lists slots as INCOMPLETE or LOST
    #[arg(long, requires = "plan")]
    pub(super) accept_data_loss: bool,
}
