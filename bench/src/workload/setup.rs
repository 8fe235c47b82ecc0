//! Setup before the first connection: CPU affinity, file limit, users and keys.

use std::{net::ToSocketAddrs, time::Duration};

use anyhow::Context;
use jindou_core::protocol::crypto::ClientKey;
use nix::{
    sched::{CpuSet, sched_setaffinity},
    sys::resource::{Resource, getrlimit, setrlimit},
    unistd::Pid,
};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use serde_json::{Value, json};
use ureq::tls::{Certificate, RootCerts};

use crate::{
    args::{CommonArgs, Load, Sizes},
    client::{Profile, any::ServerKind},
    engine::socket::{Endpoint, tls, trust_roots},
    http::Api,
};

/// Key pairs per run.
const KEYS: usize = 16;
/// Uids per request when creating a group.
const MEMBER_BATCH_SIZE: usize = 5_000;
const REGISTER_BACKOFF: Duration = Duration::from_millis(250);

/// Pins this thread and those that it starts.
pub(crate) fn pin(common: &CommonArgs) -> anyhow::Result<()> {
    if let Some(cpus) = &common.pin {
        let mut set = CpuSet::new();
        for cpu in &cpus.0 {
            set.set(*cpu).with_context(|| format!("CPU {cpu}"))?;
        }
        sched_setaffinity(Pid::from_raw(0), &set).context("--pin")?;
    }
    Ok(())
}

/// Pins a local generator, raises the file limit, waits for the server.
pub(crate) fn prepare(common: &CommonArgs) -> anyhow::Result<()> {
    if common.agents.is_empty() {
        pin(common)?;
    }
    let (_, limit) = getrlimit(Resource::RLIMIT_NOFILE).context("file limit")?;
    setrlimit(Resource::RLIMIT_NOFILE, limit, limit).context("file limit")?;
    if let Some(wait) = common.wait {
        api(common).wait(wait)?;
    }
    Ok(())
}

/// The HTTP API of the server.
pub(crate) fn api(common: &CommonArgs) -> Api {
    let token = common.manager_token.as_deref();
    if common.ca.is_none() {
        return Api::new(common.http(), token);
    }
    let roots = trust_roots(common.ca.as_ref());
    let all: Vec<_> = roots.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
    Api::with_roots(RootCerts::new_with_certs(&all), common.http(), token)
}

/// Creates a group channel with these members.
pub(crate) fn create_group(api: &Api, channel: &str, uids: &[String]) -> anyhow::Result<()> {
    create_channel(api, channel, 2, uids)
}

/// Creates a channel of that type with these members.
pub(crate) fn create_channel(
    api: &Api,
    channel: &str,
    kind: u8,
    uids: &[String],
) -> anyhow::Result<()> {
    for (index, part) in uids.chunks(MEMBER_BATCH_SIZE).enumerate() {
        let path = if index == 0 { "/channel" } else { "/channel/subscriber_add" };
        let body = json!({ "channel_id": channel, "channel_type": kind, "subscribers": part });
        api.post(path, &body).context("create the group")?;
    }
    Ok(())
}

/// Registers the token for every user, if the run does that. `--dials` requests are in flight per machine.
pub(crate) fn register(common: &CommonArgs, uids: &[String]) -> anyhow::Result<()> {
    if !common.register || uids.is_empty() {
        return Ok(());
    }
    let api = api(common);
    let share = uids.len().div_ceil(common.dials.div_ceil(common.threads));
    let result = run_parallel(&Vec::from_iter(uids.chunks(share)), |_, uids| {
        let api = api.with_keep_alive();
        let mut uids = uids.iter().take_while(|_| !common.is_stopped());
        uids.try_for_each(|uid| register_one(common, &api, uid))
    });
    result.map(drop).context(
        "cannot register tokens (check --http and --manager-token, or skip registration with --token)",
    )
}

fn register_one(common: &CommonArgs, api: &Api, uid: &str) -> anyhow::Result<()> {
    let (token, flag) = (common.token(), common.device_flag);
    let body = json!({ "uid": uid, "token": token, "device_flag": flag, "device_level": 0 });
    // A new or busy cluster rejects some requests.
    for _ in 1..common.tries {
        match api.request("POST", "/user/token", &body.to_string()) {
            Ok((200, _)) => return Ok(()),
            Ok((401 | 403, _)) => break,
            _ => std::thread::sleep(REGISTER_BACKOFF),
        }
    }
    api.post("/user/token", &body)
}

/// Builds the shared client configuration. Clients that send or verify messages need a cipher.
pub(crate) fn profile(
    common: &CommonArgs,
    sizes: &Sizes,
    needs_cipher: bool,
) -> anyhow::Result<Profile> {
    let mut rng = ChaCha8Rng::seed_from_u64(common.seed);
    let mut keys = Vec::with_capacity(KEYS);
    for _ in 0..KEYS {
        let mut seed = [0; 32];
        rng.fill_bytes(&mut seed);
        keys.push(ClientKey::from_seed(seed));
    }
    Ok(Profile {
        server_kind: common.target.server_kind,
        channel: String::new(),
        room: None,
        streams: Vec::new(),
        ws: common.target.ws,
        rpc: common.rpc,
        protocol: common.protocol,
        host: common.target.authorities.first().cloned().unwrap_or_default(),
        path: common.target.path.clone(),
        token: common.token().to_owned(),
        device_flag: common.device_flag,
        keys,
        sizes: sizes.all().collect(),
        tls: common.target.tls.then(|| tls(common.ca.as_ref())).transpose()?,
        verify: common.verify,
        needs_cipher,
        sync_once: false,
        no_ack_count: 0,
        identifies_by_payload: false,
        is_sync_client: false,
    })
}

/// Resolves one address per node.
pub(crate) fn resolve(common: &CommonArgs) -> anyhow::Result<Vec<Endpoint>> {
    let one = |authority: &String| -> anyhow::Result<Endpoint> {
        let list = authority.to_socket_addrs().with_context(|| format!("resolve {authority}"));
        let address = list?.next().with_context(|| format!("{authority} has no address"))?;
        let host = authority.rsplit_once(':').map_or(authority.as_str(), |(host, _)| host);
        Ok(Endpoint { address, host: host.trim_matches(['[', ']']).to_owned() })
    };
    common.target.authorities.iter().map(one).collect()
}

/// A unique run ID, so that the server does not deduplicate messages against an earlier run.
pub(crate) fn new_run_id(seed: u64) -> u64 {
    let clock = u64::try_from(crate::unix_ms()).unwrap_or(0);
    let process = u64::from(std::process::id());
    ChaCha8Rng::seed_from_u64(seed ^ (clock << 20) ^ process).next_u64()
}

/// Runs `work` on one thread per item. A single item runs on the calling thread.
pub(crate) fn run_parallel<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(usize, &T) -> anyhow::Result<R> + Sync,
) -> anyhow::Result<Vec<R>> {
    if let [item] = items {
        return Ok(vec![work(0, item)?]);
    }
    std::thread::scope(|scope| {
        let work = &work;
        let threads = items
            .iter()
            .enumerate()
            .map(|(index, item)| {
                std::thread::Builder::new().spawn_scoped(scope, move || work(index, item))
            })
            .collect::<Result<Vec<_>, _>>()
            .with_context(|| format!("cannot start {} threads", items.len()))?;
        threads
            .into_iter()
            .map(|thread| thread.join().map_err(|_| anyhow::anyhow!("a thread panicked"))?)
            .collect()
    })
}

pub(crate) fn describe_target(common: &CommonArgs) -> String {
    if common.target.server_kind != ServerKind::Im {
        return common.target.to_string();
    }
    let wire =
        if common.rpc { "JSON-RPC".to_owned() } else { format!("protocol {}", common.protocol) };
    format!("{wire} on {}", common.target)
}

pub(crate) fn describe_pace(load: &Load, in_flight: usize, whose: &str) -> String {
    match load.rate {
        None => format!("{in_flight} in flight {whose}"),
        Some(rate) => format!("{rate}/s (open loop)"),
    }
}

/// The settings of a run, for the JSON report.
pub(crate) fn settings(common: &CommonArgs, load: &Load, own: Value) -> Value {
    let mut all = json!({
        "target": common.target.to_string(),
        "rpc": common.rpc,
        "protocol": common.protocol,
        "size": load.size.json(),
        "rate": load.rate,
        "messages": load.messages,
        "warmup_s": load.warmup.as_secs_f64(),
        "duration_s": load.duration.as_secs_f64(),
        "threads": common.threads,
        "connect_rate": common.connect_rate,
        "seed": common.seed,
        "payloads": "unique",
    });
    if let (Some(all), Value::Object(own)) = (all.as_object_mut(), own) {
        all.extend(own);
    }
    all
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn parallel_work_returns_results_and_errors() {
        let double = |_: usize, n: &u32| Ok(n * 2);
        assert_eq!(run_parallel(&[1, 2, 3], double).unwrap(), [2, 4, 6]);
        let refuse = |_: usize, n: &u32| -> anyhow::Result<u32> {
            anyhow::ensure!(*n == 1, "not one");
            Ok(*n)
        };
        assert!(run_parallel(&[1, 2], refuse).is_err());
    }
}
