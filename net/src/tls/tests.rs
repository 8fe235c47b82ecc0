//! Loading and replacing certificate files.

#![expect(clippy::unwrap_used, reason = "tests")]

use jindou_core::model::id::NodeId;
use proptest::{prelude::*, sample::Index};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType,
    date_time_ymd,
};

use super::{
    chain::Chain,
    server_key,
    session::{TlsSession, TlsSessionError, peer_name},
};
use crate::{ClientTls, LinkTls, PemFile};

type Pair = CertifiedIssuer<'static, KeyPair>;

const ADDRESS: &str = "node:11110";
const CERTIFICATE: &str = include_str!("../../tests/fixtures/version1.crt");
const KEY: &str = include_str!("../../tests/fixtures/version1.key");

fn file(bytes: &(impl AsRef<[u8]> + ?Sized)) -> PemFile<'_> {
    PemFile { name: "file", bytes: bytes.as_ref() }
}

fn issue(name: &str, issuer: Option<&Pair>, edit: fn(&mut CertificateParams)) -> Pair {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    edit(&mut params);
    let key = KeyPair::generate().unwrap();
    match issuer {
        Some(issuer) => Pair::signed_by(params, key, issuer).unwrap(),
        None => Pair::self_signed(params, key).unwrap(),
    }
}

fn ca(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

fn expired(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(1980, 1, 1);
}

fn combined(pair: &Pair) -> String {
    pair.key().serialize_pem() + &pair.pem()
}

fn connect(from: &LinkTls, to: &LinkTls) -> Result<(), TlsSessionError> {
    let (mut sender, mut receiver) =
        (TlsSession::dialer(from, peer_name(ADDRESS)?)?, TlsSession::acceptor(to)?);
    while sender.is_handshaking() || receiver.is_handshaking() {
        let mut bytes = Vec::new();
        sender.take_output(&mut bytes)?;
        receiver.decrypt(&bytes, |_| {})?;
        std::mem::swap(&mut sender, &mut receiver);
    }
    Ok(())
}

#[test]
fn reads_common_pem_layouts() {
    let text = format!("{CERTIFICATE}{KEY}");
    let breaks =
        ["\r\n", "\r", "", " ", " \n\t  ", "\n\n", "\\n"].map(|end| text.replace('\n', end));
    let others = [
        format!("\u{feff}{KEY}\u{feff}{CERTIFICATE}"),
        format!("Bag Attributes\n    friendlyName: 证书\n# -----BEGIN CERTIFICATE-----\n{text}"),
        format!(
            "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n{text}"
        ),
        text.replace(" CERTIFICATE", " TRUSTED CERTIFICATE"),
    ];
    let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    let gbk_comment = [b"friendlyName: \xb1\xbf\n", text.as_bytes()].concat();
    let concatenated = [utf16(&format!("\u{feff}{CERTIFICATE}")), KEY.into()].concat();
    let encodings = [utf16(&text), utf16(&format!("\u{feff}{text}")), gbk_comment, concatenated];
    for bytes in breaks.into_iter().chain(others).map(String::into_bytes).chain(encodings) {
        assert_eq!(file(&bytes).certificates().unwrap(), file(CERTIFICATE).certificates().unwrap());
        assert_eq!(file(&bytes).private_key().unwrap(), file(KEY).private_key().unwrap());
    }
}

#[test]
fn key_format_does_not_depend_on_the_label() {
    let generated = KeyPair::generate().unwrap().serialize_pem();
    for key in [KEY, &generated, include_str!("../../tests/fixtures/p521.key")] {
        let expected = file(key).private_key().unwrap();
        let bare = key.replace(" RSA PRIVATE", " PRIVATE").replace(" EC PRIVATE", " PRIVATE");
        for label in [" PRIVATE", " RSA PRIVATE", " EC PRIVATE", " ECDSA PRIVATE"] {
            let relabelled = bare.replace(" PRIVATE", label);
            assert_eq!(file(&relabelled).private_key().unwrap(), expected, "{label}");
            server_key::load(file(&relabelled)).unwrap();
        }
    }
}

#[test]
fn explains_unsupported_keys() {
    let block = |label, body| {
        format!("-----BEGIN {label} KEY-----\n{body}\n-----END {label} KEY-----").into_bytes()
    };
    for (key, expected) in [
        (KeyPair::generate().unwrap().serialize_der(), "openssl pkey -inform DER"),
        (vec![0x30, 0x82, 9, 9, 2, 1, 3], "openssl pkcs12"),
        (block("ENCRYPTED PRIVATE", "AAAA"), "is encrypted"),
        (block("RSA PRIVATE", "Proc-Type: 4,ENCRYPTED\nAAAA"), "is encrypted"),
        (block("OPENSSH PRIVATE", "AAAA"), "unsupported key format"),
        (block("PRIVATE", "AAAA"), "or damaged key"),
        (block("PRIVATE", "MAUCAQAwAA=="), "unsupported or damaged key"),
    ] {
        let error = ClientTls::new(file(CERTIFICATE), file(&key)).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn orders_chain_and_ignores_expired_root() {
    let root = issue("root", None, expired);
    let middle = issue("middle", Some(&root), ca);
    let leaf = issue("node", Some(&middle), |_| {});
    let text = root.pem() + &middle.pem() + &combined(&leaf);
    let key = server_key::load(file(&text)).unwrap();
    let chain = Chain::read(file(&text), file(&text), &*key).unwrap();
    assert_eq!(chain.to_der(), [leaf, middle, root].map(|pair| pair.der().clone()));
    assert_eq!(chain.validity().to_string(), "from 1975-01-01T00:00:00Z to 4096-01-01T00:00:00Z");
}

#[test]
fn invalid_replacement_keeps_certificate() {
    let root = issue("root", None, ca);
    let leaf = |edit| combined(&issue("node", Some(&root), edit));
    let (good, roots, middle) = (leaf(|_| {}), root.pem(), issue("middle", Some(&root), expired));
    let client = ClientTls::new(file(&good), file(&good)).unwrap();
    let link = LinkTls::new(file(&good), file(&good), file(&roots)).unwrap();
    let link = link.for_node(NodeId(1), false).unwrap();
    let check_link = |text: &str, expected| {
        let error = link.replace(file(text), file(text), file(&roots), ADDRESS).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        connect(&link, &link).unwrap();
    };
    for (text, expected) in [
        (leaf(expired), "has expired"),
        (combined(&issue("node", Some(&middle), |_| {})) + &middle.pem(), "has expired"),
        (leaf(|params| params.not_before = date_time_ymd(4000, 1, 1)), "not yet valid"),
        (root.key().serialize_pem() + &good, "do not match"),
    ] {
        check_link(&text, expected);
        let error = client.replace(file(&text), file(&text)).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(client.validity(), link.validity());
    }
    check_link(&combined(&issue("other", Some(&root), |_| {})), "not valid for name");
    check_link(&combined(&issue("node", None, |_| {})), "UnknownIssuer");
    let foreign = leaf(|params| {
        params.subject_alt_names.push(SanType::URI("jindou://node/2".try_into().unwrap()))
    });
    check_link(&foreign, "belongs to jindou://node/2");
}

#[test]
fn nodes_connect_at_every_step_of_ca_rollover() {
    let authorities = [(); 2].map(|()| issue("root", None, ca));
    let [old, new] =
        authorities.each_ref().map(|root| combined(&issue("node", Some(root), |_| {})));
    let [old_ca, new_ca] = authorities.map(|root| root.pem());
    let both = format!("{old_ca}{new_ca}");
    let [a, b, stale] =
        [(); 3].map(|()| LinkTls::new(file(&old), file(&old), file(&old_ca)).unwrap());
    for (own, roots) in [(&old, &both), (&new, &both), (&new, &new_ca)] {
        for node in [a.clone(), b.clone()] {
            node.replace(file(own), file(own), file(roots), ADDRESS).unwrap();
            connect(&a, &b).unwrap();
            connect(&b, &a).unwrap();
        }
    }
    assert!(matches!(connect(&a, &stale), Err(TlsSessionError::Certificate(_))));
}

proptest! {
    #[test]
    fn damaged_certificate_loads_or_names_file(at: Index, byte in 0..128_u8, removed in 0..5_usize) {
        let mut bytes = CERTIFICATE.as_bytes().to_vec();
        let at = at.index(bytes.len() - removed);
        bytes.splice(at..at + removed, [byte]);
        if let Err(error) = ClientTls::new(file(&bytes), file(KEY)) {
            prop_assert!(error.to_string().starts_with("file"));
        }
    }
}
