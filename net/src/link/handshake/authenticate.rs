//! The acceptor's part of the handshake: validates the hello and authenticates the dialer.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other frame is a protocol error during the handshake"
)]

use std::{net::SocketAddr, rc::Rc};

use bytes::Bytes;

use crate::link::{
    Inner, LinkRejection, RejectionCode,
    frame::{Frame, FrameError},
    handshake::{
        identity::{HelloInfo, NodeIdGuard, in_use},
        validate::{secret_mismatch, secret_missing, version_mismatch},
    },
    hello::{Challenge, Hello, Prover, Purpose, prove, trailers_in, verify_proof, with_trailers},
    socket::{LinkReader, LinkSocket, LinkSocketError},
};

pub(crate) enum HandshakeError {
    Rejected(LinkRejection),
    Disconnected(LinkSocketError),
}

impl From<LinkSocketError> for HandshakeError {
    fn from(error: LinkSocketError) -> Self {
        Self::Disconnected(error)
    }
}

impl From<LinkRejection> for HandshakeError {
    fn from(rejection: LinkRejection) -> Self {
        Self::Rejected(rejection)
    }
}

/// The acceptor's part of the handshake, up to the welcome.
pub(crate) async fn accept_handshake(
    inner: &Inner,
    wire: &Rc<LinkSocket>,
    reading: &mut LinkReader,
    address: SocketAddr,
    received: &Bytes,
) -> Result<(HelloInfo, NodeIdGuard), HandshakeError> {
    let hello =
        Hello::decode(received).ok_or_else(|| LinkSocketError::Io("malformed hello".to_owned()))?;
    let version = inner.validate_hello(&hello, address)?;
    wire.verify_peer(hello.side.node)?;
    let secret = inner.identity.secret();
    let side = &hello.side;
    if hello.purpose == Purpose::Bundle && side.cluster_id != 0 && inner.identity.cluster_id() == 0
    {
        inner.identity.gatekeeper().on_dialled_as_member(side.node, side.cluster_id);
    }
    let [peer_history, offers] = trailers_in(received, hello.encode().len());
    let common = secret
        .as_ref()
        .filter(|_| side.has_secret)
        .map(|secret| secret.select(&side.nonce, offers));
    if let Some(secret) = &secret
        && secret.is_required()
        && !side.has_secret
    {
        return Err(secret_missing(side.node).into());
    }
    let mut challenge = Challenge {
        version,
        side: inner.local_endpoint(secret.is_some()),
        proof: common.map(|_| [0; 32]),
        disks: inner.disk_positions(Some(side.node)),
    };
    let epoch = inner.identity.gatekeeper().content_epoch();
    let history = inner.identity.history(hello.purpose);
    let mut sent = with_trailers(challenge.encode(), &[&history]);
    if let Some(key) = common {
        challenge.proof = Some(prove(&key.bytes, Prover::Acceptor, received, &sent));
        sent = with_trailers(challenge.encode(), &[&history]);
    }
    wire.queue(&Frame::Challenge(sent.clone()))?;
    let proof = match wire.read_frame(reading).await? {
        Frame::Proof(proof) => proof,
        Frame::Rejection(rejection) => {
            return Err(LinkSocketError::Io(rejection.to_string()).into());
        }
        other => return Err(LinkSocketError::from(FrameError::Unexpected(other.kind())).into()),
    };
    if let Some(key) = common {
        if !verify_proof(&key.bytes, Prover::Dialer, received, &sent, &proof) {
            return Err(secret_mismatch(side.node, inner.settings.node).into());
        }
        inner.identity.gatekeeper().on_authenticated(side.node, key.is_previous);
    }
    inner.validate_group_count(side)?;
    let info = HelloInfo {
        version,
        node: side.node,
        incarnation: side.incarnation,
        shard: side.shard,
        shard_count: side.shard_count,
        cluster_id: side.cluster_id,
        is_proven: common.is_some(),
        purpose: hello.purpose,
        disks: hello.disks,
        address,
    };
    inner.identity.admit(&info, peer_history)?;
    if info.purpose == Purpose::Bundle && inner.identity.gatekeeper().content_epoch() != epoch {
        let message = "the content epoch rose during the handshake";
        return Err(LinkRejection::new(RejectionCode::Later, message).into());
    }
    if info.purpose == Purpose::Bundle
        && let Some(shard) = inner.stalled_target()
    {
        let message = format!("shard {shard} of node {} is stalled", inner.settings.node.0);
        return Err(LinkRejection::new(RejectionCode::Later, message).into());
    }
    let held = inner.identity.claim_node_id(&info)?;
    Ok((info, held))
}

impl Inner {
    /// Runs the checks that need only the hello. Returns the negotiated version.
    fn validate_hello(&self, hello: &Hello, address: SocketAddr) -> Result<u8, LinkRejection> {
        let version = hello.version().ok_or_else(|| {
            version_mismatch(hello.side.node, hello.version_min, hello.version_max)
        })?;
        if hello.side.node == self.settings.node {
            return Err(if hello.side.incarnation == self.settings.incarnation {
                let message = format!(
                    "node {} connected to itself: its own address is listed as a peer",
                    self.settings.node.0
                );
                LinkRejection::new(RejectionCode::Itself, message)
            } else {
                in_use(self.settings.node, &format!("the node that {} dialled", address.ip()))
            });
        }
        self.validate_cluster_id(&hello.side, &hello.disks)?;
        if self.target_shard(hello) != self.handle.shard().0 {
            let message = format!(
                "node {} has {} shards; shard {} does not exist",
                self.settings.node.0, self.settings.shard_count, hello.target_shard
            );
            return Err(LinkRejection::new(RejectionCode::NoSuchShard, message));
        }
        Ok(version)
    }
}
