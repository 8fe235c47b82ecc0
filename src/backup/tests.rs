#![expect(clippy::unwrap_used, reason = "tests")]

use bytes::Bytes;
use jindou_backup::{MAX_PAGE_BYTES, Source as _, SourceError};
use proptest::{collection::vec, prelude::*};

use super::{
    ClusterSource, Transport,
    protocol::{self, CHUNK_SIZE_MAX, Leader, Member, Operation, Read, Request},
    remote::fallback_url,
};

/// Three nodes, of which node 0 leads group 0 and none leads group 1. The function serves reads,
/// given the node and the offset.
struct MockCluster<F>(F);

impl<F: Fn(u64, usize) -> Bytes + Sync> Transport for MockCluster<F> {
    fn call(&self, request: Request) -> Result<Bytes, SourceError> {
        if let Operation::Read { node, offset, .. } = request.operation {
            return Ok(self.0(node, offset));
        }
        Ok(protocol::json(&[Some(Leader { node: 0, applied: 9, replicas: vec![0, 1, 2] }), None]))
    }
}

fn feed(serve: impl Fn(u64, usize) -> Bytes + Sync) -> Result<Bytes, SourceError> {
    ClusterSource::new(MockCluster(serve)).feed(0, 5)
}

#[test]
fn feed_falls_back_to_followers_and_never_hides_a_gap() {
    let (gap, offline) = (&protocol::gap(), &protocol::unavailable("offline"));
    let (behind, page) = (&protocol::success(b"", 0), &protocol::success(b"page", 0));
    let read = |responses: [&Bytes; 3]| {
        feed(|node, _| Bytes::clone(responses.get(usize::try_from(node).unwrap()).unwrap()))
    };
    assert_eq!(read([gap, behind, page]).unwrap(), "page");
    assert_eq!(read([offline, gap, page]).unwrap(), "page");
    assert!(matches!(read([gap, behind, offline]), Err(SourceError::Gap)));
    assert!(matches!(read([offline, gap, behind]), Err(SourceError::Unavailable(_))));
}

#[test]
fn positions_need_every_leader() {
    let positions = ClusterSource::new(MockCluster(|_, _| protocol::gap())).positions();
    assert!(matches!(positions, Err(SourceError::Unavailable(_))));
}

#[test]
fn large_page_is_joined_even_if_it_grows_but_not_if_it_shrinks() {
    let page = b"1234567".repeat(CHUNK_SIZE_MAX / 3);
    let read = |later: &[u8]| {
        feed(|_, offset| protocol::success(if offset == 0 { &page } else { later }, offset))
    };
    assert!(read(&page.repeat(2)).unwrap() == page);
    assert!(read(b"").is_err());
}

#[test]
fn encoding_is_stable() {
    let reads = [
        Read::OpenSnapshot { group: 1 },
        Read::Page { snapshot: 2, number: 3 },
        Read::CloseSnapshot { snapshot: 2 },
        Read::Feed { group: 1, after: 4 },
    ];
    assert_eq!(
        protocol::to_json(&reads),
        r#"[{"open_snapshot":{"group":1}},{"page":{"snapshot":2,"number":3}},{"close_snapshot":{"snapshot":2}},{"feed":{"group":1,"after":4}}]"#
    );
    let operation = Operation::Read { node: 2, read: Read::RenewLease, offset: 0 };
    assert_eq!(
        protocol::to_json(&Request { cluster_id: 7, operation }),
        r#"{"cluster_id":7,"operation":{"read":{"node":2,"read":"renew_lease","offset":0}}}"#
    );
    assert_eq!(protocol::success(b"abc", 1), "\0\x03\0\0\0bc");
}

#[test]
fn failover_never_exposes_the_token() {
    for (chosen, api_url, is_used) in [
        ("http://node1.test", "http://node2.test:5001/", true),
        ("http://node1.test", "http://public.test:5001", false),
        ("https://node1.test", "http://node2.test:5001", false),
        ("https://node1.test", "https://public.test", true),
        ("http://node1.test", "", false),
    ] {
        let member = Member { node: 2, addr: "node2.test:11110".into(), api_url: api_url.into() };
        assert_eq!(fallback_url(chosen, &member).is_some(), is_used, "{chosen} {api_url}");
    }
}

proptest! {
    #[test]
    fn decoded_sizes_are_within_limits(response in vec(prop_oneof![Just(0), any::<u8>()], 0..12)) {
        if let Ok((size, chunk)) = protocol::decode(response.into()) {
            prop_assert!((chunk.len()..=MAX_PAGE_BYTES).contains(&size));
        }
    }
}
