//! Handshake messages: peer identification and mutual authentication with the cluster secret.
//!
//! ```text
//!   dialer                                     acceptor
//!     Hello (identity, target shard, nonce) ─────►
//!     ◄───────── Challenge (identity, nonce, proof)   or Rejection
//!     Proof ─────────────────────────────────────►
//!     ◄────────────────────────────────── Welcome     or Rejection
//! ```
//!
//! A proof is an HMAC-SHA256, keyed with the secret, over a role label, the Hello and the
//! Challenge. It cannot be replayed on another link or reflected. The sides strictly alternate.
//! Fields are only appended and readers ignore trailing bytes, so every version can parse every
//! hello. The link uses the lower version.

use bytes::Bytes;
use hmac::{Hmac, KeyInit as _, Mac};
use jindou_core::{model::id::NodeId, release};
use sha2::Sha256;

/// The first bytes of a hello.
pub const MAGIC: [u8; 4] = *b"JNDU";
/// The oldest supported link version.
pub const VERSION_MIN: u8 = release::PREVIOUS.link_version;
/// The newest supported link version.
pub const VERSION_MAX: u8 = release::CURRENT.link_version;
/// The oldest version that a hello offers. An unsupported acceptor then reveals its version, so
/// that this node can explain the rejection.
pub(crate) const VERSION_OFFERED_MIN: u8 = 1;
/// Rejection messages are truncated to this size.
const TEXT_SIZE_MAX: usize = 1024;
/// HMAC-SHA256.
pub(crate) const PROOF_SIZE: usize = 32;

/// The purpose of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Envelopes, raft frames and control messages of a member.
    Bundle,
    /// A single control message, possibly from a non-member.
    Control,
}

/// The identity claimed by one end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub node: NodeId,
    /// Generated randomly at startup.
    pub incarnation: u64,
    /// The shard at this end of the link.
    pub shard: u16,
    pub shard_count: u16,
    pub raft_group_count: u16,
    /// The cluster; 0 when the node does not know it yet.
    pub cluster_id: u64,
    /// Whether the node has a cluster secret.
    pub has_secret: bool,
    /// Used once.
    pub nonce: [u8; 32],
}

/// Disk positions reported by one side ([`super::Gatekeeper`]); 0 if unknown. Older releases omit
/// them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskPositions {
    /// The sender's position.
    pub own: u64,
    /// The receiver's position, as last seen by the sender.
    pub other: u64,
}

/// The first frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The oldest version the dialer offers.
    pub version_min: u8,
    /// The newest version the dialer supports.
    pub version_max: u8,
    pub purpose: Purpose,
    /// The shard to connect to on the accepting node. A bundle's 0 means the dialer's
    /// first partner, because the dialer does not know the shard count yet.
    pub target_shard: u16,
    /// The dialer.
    pub side: Endpoint,
    /// Disk positions of the dialer and the target node.
    pub disks: DiskPositions,
}

/// The acceptor's response to a hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Challenge {
    /// The negotiated version.
    pub version: u8,
    /// The acceptor.
    pub side: Endpoint,
    /// Present if both sides have a secret.
    pub proof: Option<[u8; 32]>,
    /// Disk positions of the acceptor and the dialer.
    pub disks: DiskPositions,
}

/// The kind of rejection. The numeric codes are part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RejectionCode {
    /// No common version, or no hello at all.
    Version,
    /// The dialer connected to itself.
    Itself,
    /// A member of another cluster.
    Cluster,
    /// The Raft group counts differ.
    RaftGroupCount,
    /// Another running node uses the node ID.
    InUse,
    /// Not a member, and not joining.
    NotMember,
    /// The secrets differ, or one is missing.
    Secret,
    /// There is no such shard.
    NoSuchShard,
    /// A different node listens at the address.
    OtherNode,
    /// A temporary rejection.
    Later,
    /// Only one side uses TLS, or a certificate was rejected.
    Tls,
    /// From a newer version.
    Other(u8),
}

impl RejectionCode {
    fn from_byte(byte: u8) -> Self {
        match byte {
            1 => Self::Version,
            2 => Self::Itself,
            3 => Self::Cluster,
            4 => Self::RaftGroupCount,
            5 => Self::InUse,
            6 => Self::NotMember,
            7 => Self::Secret,
            8 => Self::NoSuchShard,
            9 => Self::OtherNode,
            10 => Self::Later,
            11 => Self::Tls,
            other => Self::Other(other),
        }
    }

    fn byte(self) -> u8 {
        match self {
            Self::Version => 1,
            Self::Itself => 2,
            Self::Cluster => 3,
            Self::RaftGroupCount => 4,
            Self::InUse => 5,
            Self::NotMember => 6,
            Self::Secret => 7,
            Self::NoSuchShard => 8,
            Self::OtherNode => 9,
            Self::Later => 10,
            Self::Tls => 11,
            Self::Other(other) => other,
        }
    }
}

/// The reason and remedy for a rejected link, logged by the rejected node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct LinkRejection {
    pub code: RejectionCode,
    pub text: String,
}

impl LinkRejection {
    pub fn new(code: RejectionCode, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }

    /// Decodes a frame body. The message is untrusted, so control characters are replaced.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        let (&code, text) = body.split_first()?;
        let text = text.get(..TEXT_SIZE_MAX).unwrap_or(text);
        let text = String::from_utf8_lossy(text);
        let clean = text.chars().map(|c| if c.is_control() { ' ' } else { c });
        Some(Self { code: RejectionCode::from_byte(code), text: clean.collect() })
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.code.byte());
        let text = self.text.as_bytes();
        out.extend_from_slice(text.get(..TEXT_SIZE_MAX).unwrap_or(text));
    }
}

/// A cursor for decoding fields.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (&array, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(array)
    }

    fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }
}

impl Endpoint {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.node.0.to_le_bytes());
        out.extend_from_slice(&self.incarnation.to_le_bytes());
        out.extend_from_slice(&self.shard.to_le_bytes());
        out.extend_from_slice(&self.shard_count.to_le_bytes());
        out.extend_from_slice(&self.raft_group_count.to_le_bytes());
        out.extend_from_slice(&self.cluster_id.to_le_bytes());
        out.push(u8::from(self.has_secret));
        out.extend_from_slice(&self.nonce);
    }

    fn decode(fields: &mut Fields<'_>) -> Option<Self> {
        Some(Self {
            node: NodeId(fields.u64()?),
            incarnation: fields.u64()?,
            shard: fields.u16()?,
            shard_count: fields.u16()?,
            raft_group_count: fields.u16()?,
            cluster_id: fields.u64()?,
            has_secret: fields.u8()? != 0,
            nonce: fields.array()?,
        })
    }
}

impl DiskPositions {
    /// The sender's write count, for display. Omits the upper bits, which count disk generations.
    pub(crate) fn writes(self) -> u64 {
        self.own & ((1 << 40) - 1)
    }

    fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.own.to_le_bytes());
        out.extend_from_slice(&self.other.to_le_bytes());
    }

    fn decode(fields: &mut Fields<'_>) -> Self {
        let mut field = || fields.u64().unwrap_or(0);
        Self { own: field(), other: field() }
    }
}

impl Hello {
    /// Encodes the frame body.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&[self.version_min, self.version_max]);
        out.push(match self.purpose {
            Purpose::Bundle => 0,
            Purpose::Control => 1,
        });
        out.extend_from_slice(&self.target_shard.to_le_bytes());
        self.side.encode(&mut out);
        self.disks.encode(&mut out);
        out
    }

    /// Decodes a frame body. Returns `None` if it is not a hello.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let mut fields = Fields(body);
        if fields.array()? != MAGIC {
            return None;
        }
        Some(Self {
            version_min: fields.u8()?,
            version_max: fields.u8()?,
            purpose: match fields.u8()? {
                0 => Purpose::Bundle,
                1 => Purpose::Control,
                _ => return None,
            },
            target_shard: fields.u16()?,
            side: Endpoint::decode(&mut fields)?,
            disks: DiskPositions::decode(&mut fields),
        })
    }

    /// The newest version that both sides support.
    pub fn version(&self) -> Option<u8> {
        let version = self.version_max.min(VERSION_MAX);
        (version >= self.version_min && version >= VERSION_MIN).then_some(version)
    }
}

impl Challenge {
    /// Encodes the frame body: the proof field, then the fields it covers.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![u8::from(self.proof.is_some())];
        out.extend_from_slice(&self.proof.unwrap_or_default());
        out.push(self.version);
        self.side.encode(&mut out);
        self.disks.encode(&mut out);
        out
    }

    /// Reads a frame's body.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let mut fields = Fields(body);
        let (is_proven, proof) = (fields.u8()? != 0, fields.array()?);
        Some(Self {
            proof: is_proven.then_some(proof),
            version: fields.u8()?,
            side: Endpoint::decode(&mut fields)?,
            disks: DiskPositions::decode(&mut fields),
        })
    }

    /// The part of a body that the proofs cover.
    fn covered(body: &[u8]) -> &[u8] {
        body.get(PROOF_SIZE + 1..).unwrap_or_default()
    }
}

/// Appends variable-size fields to an encoded hello or challenge, each as size u16, bytes: the
/// history ([`super::Gatekeeper::history`]), then in a hello the offered keys.
pub(crate) fn with_trailers(mut body: Vec<u8>, trailers: &[&[u8]]) -> Bytes {
    for trailer in trailers {
        let size = u16::try_from(trailer.len()).unwrap_or(0);
        body.extend_from_slice(&size.to_le_bytes());
        body.extend(trailer.iter().take(size.into()));
    }
    body.into()
}

/// The variable-size fields after the fixed ones. Those that an older release omits are empty.
pub(crate) fn trailers_in<const N: usize>(body: &[u8], fixed_size: usize) -> [&[u8]; N] {
    let mut fields = Fields(body.get(fixed_size..).unwrap_or_default());
    std::array::from_fn(|_| {
        let split = fields.u16().and_then(|size| fields.0.split_at_checked(size.into()));
        let (trailer, rest) = split.unwrap_or_default();
        fields.0 = rest;
        trailer
    })
}

/// The role that produces a proof.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Prover {
    Dialer,
    Acceptor,
    /// A dialer that announces one of its keys.
    Offer,
}

impl Prover {
    /// The domain separation label, which prevents reflecting a proof.
    fn label(self) -> &'static [u8] {
        match self {
            Self::Dialer => b"jindou link dialer 1",
            Self::Acceptor => b"jindou link acceptor 1",
            Self::Offer => b"jindou link offer 1",
        }
    }
}

/// HMAC takes keys of any size.
#[expect(clippy::expect_used, reason = "`new_from_slice` has no failing case for HMAC")]
pub(crate) fn keyed(secret: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(secret).expect("any size of key")
}

/// Hashes the bodies as transmitted, so that fields from newer versions are covered.
fn mac(secret: &[u8], prover: Prover, hello: &[u8], challenge: &[u8]) -> Hmac<Sha256> {
    let mut mac = keyed(secret);
    mac.update(prover.label());
    // The length prefix makes the input unambiguous.
    mac.update(&(hello.len() as u64).to_le_bytes());
    mac.update(hello);
    mac.update(Challenge::covered(challenge));
    mac
}

/// Computes the proof that `prover` knows the secret. `hello` and `challenge` are frame bodies.
pub(crate) fn prove(
    secret: &[u8],
    prover: Prover,
    hello: &[u8],
    challenge: &[u8],
) -> [u8; PROOF_SIZE] {
    mac(secret, prover, hello, challenge).finalize().into_bytes().into()
}

/// Verifies a proof in constant time.
pub(crate) fn verify_proof(
    secret: &[u8],
    prover: Prover,
    hello: &[u8],
    challenge: &[u8],
    proof: &[u8],
) -> bool {
    mac(secret, prover, hello, challenge).verify_slice(proof).is_ok()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

    use super::*;

    /// The size of a hello in the first release.
    const OLD_SIZE: usize = 9 + 8 + 8 + 2 + 2 + 2 + 8 + 1 + 32;

    fn hello() -> Hello {
        let side = Endpoint {
            node: NodeId(1001),
            incarnation: 5,
            shard: 1,
            shard_count: 2,
            raft_group_count: 64,
            cluster_id: 0,
            has_secret: true,
            nonce: [7; 32],
        };
        let disks = DiskPositions { own: 70, other: 80 };
        Hello {
            version_min: 1,
            version_max: 3,
            purpose: Purpose::Bundle,
            target_shard: 4,
            side,
            disks,
        }
    }

    fn challenge(proof: Option<[u8; PROOF_SIZE]>) -> Challenge {
        Challenge { version: 1, side: hello().side, proof, disks: hello().disks }
    }

    /// Golden bytes: other releases depend on this encoding.
    #[test]
    fn hello_encoding_is_stable() {
        let bytes = hello().encode();
        assert_eq!(bytes[..17], *b"JNDU\x01\x03\x00\x04\x00\xe9\x03\x00\x00\x00\x00\x00\x00");
        assert_eq!(bytes.len(), OLD_SIZE + 16);
        // The first release ends here.
        let old = Hello { disks: DiskPositions::default(), ..hello() };
        assert_eq!(Hello::decode(&bytes[..OLD_SIZE]), Some(old));
    }

    #[test]
    fn trailing_bytes_are_ignored_and_truncation_fails() {
        let mut bytes = hello().encode();
        bytes.extend_from_slice(b"more");
        assert_eq!(Hello::decode(&bytes), Some(hello()));
        for proof in [None, Some([9; PROOF_SIZE])] {
            let mut bytes = challenge(proof).encode();
            for size in 0..bytes.len() - 16 {
                assert_eq!(Challenge::decode(&bytes[..size]), None);
            }
            bytes.push(0);
            assert_eq!(Challenge::decode(&bytes), Some(challenge(proof)));
        }
        let bytes = hello().encode();
        for size in 0..OLD_SIZE {
            assert_eq!(Hello::decode(&bytes[..size]), None);
        }
    }

    #[test]
    fn history_is_optional_and_leaves_room_for_later_fields() {
        let fixed_size = hello().encode().len();
        let body = with_trailers(hello().encode(), &[b"spans"]);
        assert_eq!(Hello::decode(&body), Some(hello()));
        assert_eq!(trailers_in(&[&body[..], b"more"].concat(), fixed_size), [b"spans"]);
        assert!((0..body.len()).all(|size| trailers_in(&body[..size], fixed_size) == [b""; 2]));
        assert_eq!(trailers_in(&body, fixed_size), [&b"spans"[..], b""]);
        let body = with_trailers(hello().encode(), &[b"", b"offers"]);
        assert_eq!(trailers_in(&body, fixed_size), [&b""[..], b"offers"]);
    }

    #[test]
    fn lower_version_is_negotiated() {
        let with = |min, max| Hello { version_min: min, version_max: max, ..hello() }.version();
        assert_eq!(with(1, VERSION_MIN), Some(VERSION_MIN));
        assert_eq!(with(1, u8::MAX), Some(VERSION_MAX));
        assert_eq!(with(VERSION_MAX + 1, u8::MAX), None);
        assert_eq!(with(1, VERSION_MIN - 1), None);
    }

    #[test]
    fn proof_is_bound_to_role_secret_and_handshake() {
        let (ours, theirs) = (hello().encode(), challenge(None).encode());
        let proof = prove(b"secret", Prover::Dialer, &ours, &theirs);
        let check = |secret: &[u8], prover, ours: &[u8], theirs: &[u8]| {
            verify_proof(secret, prover, ours, theirs, &proof)
        };
        assert!(check(b"secret", Prover::Dialer, &ours, &theirs));
        // The proof field itself is not covered.
        assert!(check(b"secret", Prover::Dialer, &ours, &challenge(Some([1; 32])).encode()));
        assert!(!check(b"Secret", Prover::Dialer, &ours, &theirs));
        assert!(!check(b"secret", Prover::Acceptor, &ours, &theirs));
        let mut other = ours.clone();
        other[40] ^= 1;
        assert!(!check(b"secret", Prover::Dialer, &other, &theirs));
        let mut other = theirs.clone();
        *other.last_mut().unwrap() ^= 1;
        assert!(!check(b"secret", Prover::Dialer, &ours, &other));
    }

    #[test]
    fn rejection_message_is_truncated_and_sanitized() {
        let mut body = vec![6];
        body.extend_from_slice("bad \u{1b}[31m news\n".as_bytes());
        body.resize(5000, b'x');
        let rejection = LinkRejection::decode(&body).unwrap();
        assert_eq!(rejection.code, RejectionCode::NotMember);
        assert!(rejection.text.starts_with("bad  [31m news x"));
        assert!(rejection.text.len() <= TEXT_SIZE_MAX);
        assert_eq!(LinkRejection::decode(&[]), None);
    }
}
