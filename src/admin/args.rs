//! The arguments of `jindou cluster`.

use clap::{Args, Subcommand};

/// Look at a running cluster, and change it.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Any node of the cluster may be asked. It answers with what it can find out:\n\
    nodes that do not answer it in time are shown as offline.\n\n\
    Changes need the manager token (managerToken, WK_MANAGERTOKEN). Where none is set, they are\n\
    taken from the node's own machine only.\n\n\
    Examples:\n  \
    jindou cluster status\n  \
    jindou cluster status --server http://10.0.0.2:5001 --token SECRET\n  \
    jindou cluster wait                     between the nodes of a rolling restart\n  \
    jindou cluster move 17 1001 1004        slot 17: node 1004 takes the place of 1001\n  \
    jindou cluster drain 1002               others lead from now on: node 1002 may be stopped\n  \
    jindou cluster resume 1002              it leads its share again\n  \
    jindou cluster remove 1002              node 1002 gives all away, wait until it is gone\n  \
    jindou cluster replace 1003 10.0.0.7:11110\n  \
    jindou cluster recover 1001             the others are lost for ever: 1001 goes on alone"
)]
pub struct ClusterArgs {
    /// HTTP API of any node [default: from httpAddr of the settings, on this machine]
    #[arg(long, value_name = "URL", global = true)]
    pub server: Option<String>,

    /// Manager token; better in WK_MANAGERTOKEN, where other users of the machine don't see it
    #[arg(long, value_name = "TOKEN", global = true)]
    pub token: Option<String>,

    /// What to do
    #[command(subcommand)]
    pub command: ClusterCommand,
}

/// What to do with the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum ClusterCommand {
    /// Show nodes and slots; exit status 1 when a slot or the metadata group is unavailable, or a disk is at its reserve
    Status,
    /// Wait until it is safe to restart the next node
    ///
    /// Succeeds once all nodes are online and every Raft group has a leader and all its replicas in sync.
    Wait {
        /// How long that must hold; nginx avoids a restarted node for 10 s by default
        #[arg(long, value_name = "SECONDS", default_value_t = 11)]
        stable: u64,
        /// Fail if the cluster is not in that state after this time
        #[arg(long, value_name = "SECONDS", default_value_t = 300)]
        timeout: u64,
    },
    /// Give a slot from one node to another
    ///
    /// Where both hold a copy and FROM leads, TO takes the lead. Else TO gets a copy, and when it
    /// has caught up FROM gives its own away.
    Move {
        /// The slot
        slot: u16,
        /// The node that gives
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        from: u16,
        /// The node that takes
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        to: u16,
    },
    /// Let a node lead nothing, so that it may be stopped without anybody noticing
    ///
    /// Waits until others lead all of its slots, and fails if some would lose their majority without it. It keeps its
    /// copies, and leads nothing after a restart either, until `resume`.
    Drain {
        /// The node
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        node: u16,
    },
    /// Let a drained node lead its share again
    Resume {
        /// The node
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        node: u16,
    },
    /// Take a node out of the cluster: the others take over what it holds
    ///
    /// Waits until it is gone. When interrupted the removal goes on; `keep` takes it back.
    Remove {
        /// The node
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        node: u16,
        /// Only start it
        #[arg(long)]
        no_wait: bool,
    },
    /// Take back the removal of a node that is not gone yet
    Keep {
        /// The node
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        node: u16,
    },
    /// Give a node another address: it has moved, or an empty machine replaces a dead one
    Replace {
        /// The node
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        node: u16,
        /// Where the other nodes reach it from now on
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
    /// Choose which side of a history fork to keep
    ///
    /// Stop the nodes of the other side first. A side with a quorum removes them; a node without one continues as a new
    /// cluster. No data directory is deleted.
    ResolveFork {
        /// ID of the node whose history is kept; it must be the node that receives the request
        #[arg(long, value_name = "NODE", value_parser = clap::value_parser!(u16).range(1..=1023))]
        keep: u16,
    },
    /// Give up a majority that is lost for ever: the node that is asked goes on as a cluster of its own
    ///
    /// What it has counts from then on. Messages that were acknowledged shortly before the loss may be missing, and so
    /// is every slot of which it held no copy. Other nodes join it again from empty directories.
    Recover {
        /// The node that is asked, so that it is no other by mistake
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1023))]
        node: u16,
    },
}
