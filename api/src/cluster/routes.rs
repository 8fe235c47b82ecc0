//! Cluster status and administration routes.

use http::StatusCode;

use crate::{
    auth::Access::{self, Write},
    cluster::{
        MigrateBody, RecoverBody, ReplaceBody, change, channel_change, integrity, nodes, raft_log,
        recover, slots,
    },
    manager::audit,
    pause,
    protocol::{response::Status, types::HttpResponse},
    route_spec::{
        Ports::{Both, Manager},
        get, post_both, routes,
    },
};

const NODES: Access = Write("nodeChange");
const MOVE: Access = Write("clusterchannelMigrate");
const START: Access = Write("clusterchannelStart");
const STOP: Access = Write("clusterchannelStop");
const FROM_TO: &str = r#"{"migrate_from":1001,"migrate_to":1002}"#;

routes! { |api, req|
    get(Both, "/cluster/info", "Cluster topology").for_guests()
        .returns::<nodes::InfoJson<'_>>("getClusterInfo") => nodes::info(api).await,
    get(Both, "/cluster/nodes", "All nodes, with uptime and version").for_guests()
        .returns::<nodes::Total<nodes::NodeJson<'_>>>("listNodes") => nodes::nodes(api).await,
    get(Both, "/cluster/simpleNodes", "All nodes").for_guests()
        .returns::<nodes::Total<nodes::NodeJson<'_>>>("listSimpleNodes")
        => nodes::simple_nodes(api).await,
    get(Both, "/cluster/node", "This node").for_guests()
        .returns::<nodes::NodeJson<'_>>("getLocalNode") => nodes::node(api).await,
    get(Both, "/cluster/allslot", "All slots").for_guests()
        .returns::<slots::AllSlotsJson>("listSlots") => slots::all_slots(api).await,
    get(Both, "/cluster/slots", "Slots by ID").for_guests()
        .with("ids=1")
        .returns::<Vec<slots::SlotJson>>("getSlots") => slots::slots(api, req).await,
    get(Both, "/cluster/slots/{id}/config", "A slot's leader and replicas").for_guests()
        .with("id=1")
        .returns::<slots::ConfigJson>("getSlotReplication") => slots::config(api, req).await,
    get(Both, "/cluster/slots/{id}/replicas", "The replicas of a slot").for_guests()
        .with("id=1")
        .returns::<Vec<slots::ReplicaJson>>("listSlotReplicas") => slots::replicas(api, req).await,
    get(Both, "/cluster/slots/{id}/localReplica", "This node's replica").for_guests()
        .with("id=1")
        .returns::<slots::LocalReplicaJson>("getLocalSlotReplica")
        => slots::local_replica(api, req).await,
    get(Both, "/cluster/logs", "Raft log entries, without their contents")
        .with("node_id=1001&log_type=2&slot=1&next=0&pre=0&limit=20&unix_time=0")
        .returns::<raft_log::LogsJson>("listRaftLogEntries") => raft_log::logs(api, req).await,
    get(Manager, "/cluster/audit", "Audit log, newest first")
        .with("limit=50&before=0&source=operator")
        .returns::<audit::AuditJson>("listAuditLogEntries") => audit::audit(api, req).await,
    // v2 also performs no check and returns an empty body.
    get(Both, "/cluster/devtools/checkLogConflict", "No-op, as in v2")
        .returns_media("checkLogConflict", "text/plain") => Ok(HttpResponse::empty(StatusCode::OK)),
    post_both(Write("slotMigrate"), "/cluster/slots/{id}/migrate", "Move a replica")
        .with("id=1")
        .audited("slot_migrate", audit::slot)
        .with_body::<MigrateBody>(FROM_TO)
        .returns::<Status>("migrateSlot") => change::migrate(api, req).await,
    post_both(Write("slotElection"), "/cluster/slots/{id}/election", "Change the leader")
        .audited("slot_election", audit::slot)
        .with("id=1")
        .returns::<Status>("electSlotLeader") => change::elect(api, req).await,
    post_both(NODES, "/cluster/nodes/{id}/add", "Let a new node join at an address")
        .audited("node_add", audit::node)
        .with("id=1004")
        .with_body::<change::AddBody>(r#"{"addr":"10.0.0.4:11110"}"#)
        .returns::<Status>("addNode") => change::add(api, req).await,
    post_both(NODES, "/cluster/nodes/{id}/remove", "Remove a node, moving or dropping its replicas")
        .audited("node_remove", audit::node)
        .with("id=1002")
        .returns::<Status>("removeNode") => change::remove(api, req).await,
    post_both(NODES, "/cluster/nodes/{id}/keep", "Cancel a node's removal")
        .audited("node_keep", audit::node)
        .with("id=1002")
        .returns::<Status>("keepNode") => change::keep(api, req).await,
    post_both(NODES, "/cluster/nodes/{id}/drain", "Transfer leadership away from a node")
        .audited("node_drain", audit::node)
        .with("id=1002")
        .returns::<Status>("drainNode") => change::drain(api, req).await,
    post_both(NODES, "/cluster/nodes/{id}/resume", "Let a drained node lead again")
        .audited("node_resume", audit::node)
        .with("id=1002")
        .returns::<Status>("resumeNode") => change::resume(api, req).await,
    post_both(NODES, "/cluster/nodes/{id}/replace", "Replace a failed node")
        .with("id=1002")
        .audited("node_replace", audit::node)
        .with_body::<ReplaceBody>(r#"{"addr":"10.0.0.9:11110"}"#)
        .returns::<Status>("replaceNode") => change::replace(api, req).await,
    get(Both, "/cluster/recover", "The plan of a forced recovery")
        .returns::<recover::RecoveryJson>("planClusterRecovery") => recover::plan(api).await,
    post_both(NODES, "/cluster/recover", "Force recovery from permanent quorum loss")
        .audited("cluster_recover", audit::cluster)
        .with_body::<RecoverBody>(r#"{"node":1001}"#)
        .returns::<recover::RecoveryJson>("recoverCluster") => recover::recover(api, req).await,
    post_both(NODES, "/cluster/unpause/{name}", "Resume what a restore has paused")
        .audited("cluster_unpause", pause::describe)
        .with("name=retention")
        .with_error_codes()
        .returns::<Status>("unpauseCluster") => pause::unpause(api, req).await,
    post_both(NODES, "/cluster/nodes/{id}/confirm", "Accept a copied data directory")
        .audited("node_confirm", audit::node)
        .with("id=1001")
        .returns::<Status>("confirmNode") => integrity::confirm(api, req).await,
    post_both(NODES, "/cluster/slots/{id}/verify", "Compare the replicas of a slot")
        .with("id=1")
        .returns::<integrity::VerificationJson>("verifySlot") => integrity::verify(api, req).await,
    post_both(START, "/cluster/channels/{id}/{type}/start", "No-op: always running")
        .with("id=g1&type=2")
        .returns::<Status>("startChannel") => channel_change::start_or_stop(req),
    post_both(STOP, "/cluster/channels/{id}/{type}/stop", "No-op: always running")
        .with("id=g1&type=2")
        .returns::<Status>("stopChannel") => channel_change::start_or_stop(req),
    post_both(MOVE, "/cluster/channels/{id}/{type}/migrate", "Unsupported: migrate the slot")
        .with("id=g1&type=2")
        .with_body::<MigrateBody>(FROM_TO)
        .returns::<Status>("migrateChannel") => channel_change::migrate(req),
}
