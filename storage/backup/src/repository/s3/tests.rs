//! Tests against the mock server. `tests/s3/check.py` covers real ones.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{Ipv4Addr, Shutdown, TcpListener},
    thread,
    time::{Duration, Instant},
};

use jiff::{SignedDuration, Timestamp};
use jindou_mock_s3::{self as mock, ACCESS_KEY_ID, Fault, Faults, MockS3, Provider};
use ureq::{
    http::Uri,
    unversioned::{
        resolver::{ResolvedSocketAddrs, Resolver},
        transport::NextTimeout,
    },
};

use super::{
    credentials::{Process, Source},
    *,
};
use crate::repository::{Config, Repository, Retry, mock_config};

const MINUTE: Duration = Duration::from_secs(60);
/// Never hedges, so that requests can be counted.
const FAST: Retry = Retry {
    timeout: MINUTE,
    first_backoff: Duration::from_micros(100),
    max_backoff: Duration::from_millis(1),
    hedge_after: MINUTE,
};
const HEDGING: Retry = Retry { hedge_after: Duration::from_millis(10), ..FAST };

/// Resolves every host to loopback, so that tests can use the providers' host names.
#[derive(Debug, Default)]
pub(super) struct Loopback(());

impl Resolver for Loopback {
    fn resolve(
        &self,
        uri: &Uri,
        _: &ureq::config::Config,
        _: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let mut addresses = self.empty();
        addresses.push((Ipv4Addr::LOCALHOST, uri.port_u16().unwrap()).into());
        Ok(addresses)
    }
}

fn open(config: &Config) -> Repository {
    Repository::open_or_create(config).unwrap().with_retry(FAST)
}

fn start(provider: Provider) -> (MockS3, Repository) {
    let s3 = MockS3::start(provider, 1);
    let repository = open(&mock_config(&s3));
    (s3, repository)
}

/// Applies these faults to the next requests.
fn script(s3: &MockS3, faults: impl IntoIterator<Item = Fault>) {
    let mut faults = Vec::from_iter(faults).into_iter();
    s3.intercept(move |_| faults.next());
}

fn requests_of(s3: &MockS3, action: impl FnOnce()) -> Vec<mock::Request> {
    let before = s3.requests().len();
    action();
    s3.requests().split_off(before)
}

fn page(keys: &[&str], rest: &str) -> String {
    let mut xml = String::from("<ListBucketResult>");
    for key in keys {
        xml += &format!("<Contents><Key>{key}</Key><Size>3</Size>");
        xml += "<LastModified>1970-01-01T00:00:02.000Z</LastModified></Contents>";
    }
    xml + rest + "</ListBucketResult>"
}

fn variables(pairs: &[(&str, &str)], name: &str) -> Option<String> {
    pairs.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_owned())
}

fn json_credentials(token: &str) -> String {
    format!(
        r#"{{"Version": 1, "AccessKeyId": "{ACCESS_KEY_ID}", "SecretAccessKey": "hush",
        "SessionToken": "{token}", "Expiration": "2100-01-01T00:00:00Z"}}"#
    )
}

#[test]
fn bucket_that_was_emptied_under_a_writer_is_used_again() {
    let (s3, repository) = start(Provider::Amazon);
    s3.keys().iter().for_each(|key| assert!(s3.remove(key)));
    repository.put("d/a", b"abc").unwrap();
    assert!(Repository::open_or_create(&mock_config(&s3)).is_err());
    repository.restore_descriptor().unwrap();
    assert_eq!(open(&mock_config(&s3)).get("d/a").unwrap(), b"abc");

    s3.put("p/repository.json", "another");
    repository.restore_descriptor().unwrap();
    assert_eq!(s3.get("p/repository.json").unwrap(), b"another");
}

#[test]
fn every_provider_works_at_its_own_endpoint_and_behind_another_name() {
    let hosts = [
        "s3.eu-west-1.amazonaws.com",
        "minio.test",
        "oss-cn-hangzhou.aliyuncs.com",
        "cos.ap-beijing.myqcloud.com",
    ];
    for (provider, host) in Provider::ALL.into_iter().zip(hosts) {
        let s3 = MockS3::start(provider, 1);
        let at = |host| {
            let mut config = mock_config(&s3);
            config.s3.endpoint = format!("http://{host}:{}", s3.port());
            open(&config)
        };
        let size = at(host).put("d/a", b"abc").unwrap();
        (0..1001).for_each(|number| s3.put(&format!("p/d/{number:04}/x"), "x"));
        s3.put("p/d/0000/y", "y");
        let repository = at("private.test");
        assert_eq!(repository.get("d/a").unwrap(), b"abc", "{provider:?}");
        assert_eq!(repository.size("d/a"), Ok(Some(size)));
        assert_eq!(repository.list("d").unwrap().len(), 1003);
        let directories: Vec<_> = (0..1001).map(|number| format!("{number:04}")).collect();
        assert_eq!(repository.directories("d").unwrap(), directories);
        repository.delete("d/a").unwrap();
        assert_eq!(repository.size("d/a"), Ok(None));
        assert_eq!(repository.confirm(), Ok(()));
        s3.remove("p/repository.json");
        assert!(matches!(repository.confirm(), Err(Error::NotARepository(_))));
    }
}

#[test]
fn custom_domain_is_used_without_the_bucket_name() {
    let (s3, repository) = start(Provider::Alibaba);
    repository.put("d/a", b"abc").unwrap();
    script(&s3, [Fault::Error(400, "PublicEndpointForbidden")]);
    let error = repository.get("d/a").unwrap_err().to_string();
    assert!(error.contains("bucket+https://"), "{error}");

    let mut config = Config { destination: "s3://other/p".into(), ..mock_config(&s3) };
    config.s3.endpoint = format!("bucket+http://{}.test:{}", mock::BUCKET, s3.port());
    assert_eq!(open(&config).get("d/a").unwrap(), b"abc");
}

#[test]
fn idle_connection_is_closed_after_the_server_closes_it() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let config = S3Config { endpoint, ..mock_config(&MockS3::start(Provider::MinIo, 1)).s3 };
    let store = S3::new("b", String::new(), &config).unwrap();
    let server = thread::spawn(move || {
        let (socket, _) = listener.accept().unwrap();
        socket.set_read_timeout(Some(MINUTE / 2)).unwrap();
        // Both requests use this connection.
        for _ in
            BufReader::new(&socket).lines().map(Result::unwrap).filter(String::is_empty).take(2)
        {
            (&socket).write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nx").unwrap();
        }
        socket
    });
    for _ in 0..2 {
        assert_eq!(store.client.send(&store.request(Method::Get, "a")).unwrap().body, b"x");
    }
    let socket = server.join().unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    assert_eq!(socket.peek(&mut [0]).ok(), Some(0), "the socket stays in CLOSE_WAIT");
}

#[test]
fn https_endpoint_gets_a_tls_handshake() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let endpoint = format!("https://{}", listener.local_addr().unwrap());
    let config = S3Config { endpoint, ..mock_config(&MockS3::start(Provider::MinIo, 1)).s3 };
    let store = S3::new("b", String::new(), &config).unwrap();
    let server = thread::spawn(move || {
        let mut record_type = [0];
        listener.accept().unwrap().0.read_exact(&mut record_type).map(|()| record_type)
    });
    assert!(store.client.send(&store.request(Method::Get, "a")).is_err());
    assert_eq!(server.join().unwrap().unwrap(), [u8::from(rustls::ContentType::Handshake)]);
}

#[test]
fn transient_failures_are_retried() {
    let (s3, repository) = start(Provider::Amazon);
    let others = [Fault::LostResponse, Fault::Error(500, ""), Fault::Error(400, "RequestTimeout")];
    script(&s3, vec![Fault::Throttle; 30].into_iter().chain(others));
    let puts = requests_of(&s3, || assert!(repository.put("a", b"abc").is_ok()));
    assert_eq!(puts.len(), 34);
    let md5 = BASE64_STANDARD.encode(Md5::digest(s3.get("p/a").unwrap()));
    assert_eq!(puts[33].headers["content-md5"], md5);
    assert!(!format!("{puts:?}").contains(mock::SECRET_ACCESS_KEY));
    script(&s3, [Fault::Truncated]);
    assert_eq!(repository.get("a").unwrap(), b"abc");

    s3.set_faults(Faults { throttle: 1.0, ..Faults::default() });
    let brief = repository.with_retry(Retry { timeout: Duration::from_millis(20), ..FAST });
    assert!(matches!(brief.get("a"), Err(Error::Unavailable { .. })));
    assert_eq!(brief.retrying(), None);
}

#[test]
fn backoff_has_jitter_and_honours_retry_after() {
    let retry = Retry::default();
    let delays: BTreeSet<_> = (0..100).map(|_| retry::backoff(&retry, 1000)).collect();
    let range = retry.max_backoff / 2..retry.max_backoff;
    assert!(delays.len() > 10 && delays.iter().all(|delay| range.contains(delay)), "{delays:?}");

    let (s3, repository) = start(Provider::Amazon);
    script(&s3, [Fault::RetryAfter(1)]);
    let started = Instant::now();
    repository.put("a", b"").unwrap();
    assert!(started.elapsed() >= Duration::from_secs(1));
    script(&s3, [Fault::RetryAfter(u32::MAX)]);
    assert!(matches!(repository.get("a"), Err(Error::Unavailable { .. })));
}

#[test]
fn stalled_requests_are_hedged() {
    let (s3, repository) = start(Provider::Amazon);
    let (repository, started) = (repository.with_retry(HEDGING), Instant::now());
    script(&s3, [Fault::Stall, Fault::Stall]);
    repository.put("a", b"abc").unwrap();
    script(&s3, [Fault::Stall]);
    assert_eq!(repository.get("a").unwrap(), b"abc");
    assert!(s3.injected() == 3 && started.elapsed() < Duration::from_secs(15));
}

#[test]
fn slow_link_is_not_loaded_with_duplicates() {
    let (retrier, mut control) = (Retrier::default(), Control::default());
    control.retry = HEDGING;
    let attempts = |millis| {
        let count = Arc::new(std::sync::Mutex::new(0));
        let counter = count.clone();
        let slow = move || {
            *counter.lock().unwrap() += 1;
            thread::sleep(Duration::from_millis(millis));
            Ok(())
        };
        retrier.run("", &control, slow).unwrap();
        *count.lock().unwrap()
    };
    assert!(attempts(400) > 1);
    assert_eq!(attempts(40), 1);
}

#[test]
fn retries_are_visible_and_end_when_cancelled() {
    for (fault, reason) in [(Fault::Throttle, "HTTP 503 SlowDown"), (Fault::Stall, "no response")] {
        let (s3, repository) = start(Provider::Amazon);
        s3.intercept(move |request| (request.method == "PUT").then(|| fault.clone()));
        let (other, error) = (repository.clone(), format!("/bucket/p/a: {reason}"));
        let repository = repository.with_retry(HEDGING).with_cancellation(move || {
            other.retrying().is_some_and(|(_, text)| text.ends_with(&error))
        });
        assert_eq!(repository.put("a", b""), Err(Error::Cancelled));
        assert_eq!(repository.retrying(), None);
        assert_eq!(repository.with_cancellation(|| true).delete("a"), Ok(()));
    }
}

#[test]
fn wrong_endpoint_fails_quickly() {
    let mut config = mock_config(&MockS3::start(Provider::Amazon, 1));
    // Holding the port keeps other tests off it. It hangs up on every connection.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    config.s3.endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (sender, attempts) = std::sync::mpsc::channel();
    thread::spawn(move || listener.incoming().try_for_each(|_connection| sender.send(())));
    assert!(matches!(Repository::open(&config), Err(Error::Unavailable { .. })));
    // The shortest backoffs allow six attempts. A known endpoint would get over a hundred.
    assert!((1..=6).contains(&attempts.try_iter().count()));
}

#[test]
fn rejections_are_not_retried_and_omit_the_signed_request() {
    let (s3, repository) = start(Provider::Amazon);
    let denied = "<Code>AccessDenied</Code><Message>No</Message><Request>X-Amz-Signature</Request>";
    for (status, body, expected) in [
        (403, denied, "HTTP 403 AccessDenied: No"),
        (404, "<Code>NoSuchBucket</Code>", "HTTP 404 NoSuchBucket"),
        (404, "<html>", "HTTP 404"),
        (307, "", "HTTP 307"),
    ] {
        script(&s3, vec![Fault::Response(status, body.to_owned()); 3]);
        for error in [repository.get("a").unwrap_err(), repository.size("a").unwrap_err()] {
            assert!(matches!(error, Error::Rejected { .. }), "{error:?}");
            assert!(error.to_string().ends_with(&format!("/bucket/p/a: {expected}")), "{error}");
        }
        assert_eq!(repository.size("a"), Ok(None));
    }
}

#[test]
fn full_and_retained_are_recognized() {
    for (status, code, message, class) in [
        (507, "XMinioStorageFull", "", Class::Full),
        (400, "XMinioAdminBucketQuotaExceeded", "", Class::Full),
        (403, "QuotaExceeded", "", Class::Full),
        (409, "FileImmutable", "", Class::Retained),
        (409, "ObjectLockedByBucketPolicy", "", Class::Retained),
        (400, "InvalidRequest", "Object is WORM protected", Class::Retained),
        (403, "AccessDenied", "object protected by object lock", Class::Retained),
        (403, "AccessDenied", "no access to bucket Retention", Class::Rejected),
        (409, "ConditionalRequestConflict", "", Class::Transient),
    ] {
        let body = format!("<Code>{code}</Code><Message>{message}</Message>");
        assert_eq!(Failure::from_response(status, &body).class, class, "{body}");
    }

    let (s3, repository) = start(Provider::MinIo);
    s3.set_faults(Faults { capacity: Some(s3.stored_bytes() + 50), ..Faults::default() });
    script(&s3, [Fault::LostResponse]);
    repository.put("a", b"fits once").unwrap();
    assert!(matches!(repository.put("b", b"fits once"), Err(Error::Full { .. })));
    repository.delete("a").unwrap();
    repository.put("b", b"fits once").unwrap();
}

#[test]
fn repeated_put_succeeds_on_a_write_once_bucket() {
    for provider in Provider::ALL {
        let (s3, repository) = start(provider);
        s3.set_faults(Faults { write_once: true, ..Faults::default() });
        script(&s3, [Fault::LostResponse]);
        assert_eq!(repository.put("a", b"abc"), Ok(s3.get("p/a").unwrap().len() as u64));
        if provider == Provider::Alibaba {
            assert!(matches!(repository.put("a", b"other"), Err(Error::Retained { .. })));
            assert!(matches!(repository.delete("a"), Err(Error::Retained { .. })));
        }
    }
}

#[test]
fn parallel_delete_reports_what_is_retained() {
    let (s3, repository) = start(Provider::Alibaba);
    let names: Vec<_> = (10..40).map(|number| number.to_string()).collect();
    names.iter().for_each(|name| s3.put(&format!("p/{name}"), ""));
    s3.intercept(|request| {
        request.key.ends_with('7').then_some(Fault::Error(409, "FileImmutable"))
    });
    assert_eq!(repository.delete_many(&names).unwrap(), ["17", "27", "37"]);
    assert_eq!(s3.keys(), ["p/17", "p/27", "p/37", "p/repository.json"]);

    // The first is throttled until the last has been sent.
    let mut is_released = false;
    s3.intercept(move |request| {
        is_released |= request.key == "p/39";
        (request.key == "p/10" && !is_released).then_some(Fault::Throttle)
    });
    assert_eq!(repository.delete_many(&names), Ok(Vec::new()));
    s3.intercept(|request| (request.key == "p/20").then_some(Fault::Error(403, "AccessDenied")));
    assert!(matches!(repository.delete_many(&names), Err(Error::Rejected { .. })));
}

#[test]
fn new_object_never_replaces_a_concurrent_one() {
    for provider in Provider::ALL {
        let (s3, repository) = start(provider);
        let mut is_first = true;
        s3.intercept(move |request| {
            (request.method == "PUT" && std::mem::take(&mut is_first))
                .then_some(Fault::LostResponse)
        });
        assert_eq!(repository.put_new("a", b"first"), Ok(true));
        // The other writer wins after this one has looked.
        script(&s3, [Fault::Error(404, "NoSuchKey")]);
        assert_eq!(repository.put_new("a", b"second"), Ok(false), "{provider:?}");
        assert_eq!(repository.get("a").unwrap(), b"first");
    }
}

#[test]
fn descriptor_is_written_only_into_an_empty_prefix() {
    let s3 = MockS3::start(Provider::Amazon, 1);
    s3.put("p/", "");
    s3.put("p/photo", "");
    let error = Repository::open_or_create(&mock_config(&s3)).unwrap_err();
    assert!(error.to_string().contains("not empty") && s3.remove("p/photo"), "{error}");
    s3.intercept(|request| {
        let is_conditional =
            CREATE_ONLY.iter().any(|(name, _)| request.headers.contains_key(*name));
        is_conditional.then_some(Fault::Error(501, "NotImplemented"))
    });
    open(&mock_config(&s3));
    assert_eq!((s3.injected(), s3.keys().len()), (2, 2));
}

#[test]
fn wrong_local_clock_is_corrected_from_responses() {
    let s3 = MockS3::start(Provider::Amazon, 1);
    s3.set_faults(Faults { clock_offset_ms: 3_600_000, ..Faults::default() });
    let repository = open(&mock_config(&s3));
    for clock_offset_ms in [-86_400_000, 0] {
        s3.set_faults(Faults { clock_offset_ms, ..Faults::default() });
        repository.put("a", b"").unwrap();
        let now_ms = repository.now_ms().unwrap().unwrap().cast_signed();
        let behind_ms = Timestamp::now().as_millisecond() + clock_offset_ms - now_ms;
        assert!((0..10_000).contains(&behind_ms), "{behind_ms}");
    }
}

#[test]
fn listing_is_complete_or_fails() {
    let (s3, repository) = start(Provider::Amazon);
    let pages = |pages: [&str; 2]| script(&s3, pages.map(|xml| Fault::Response(200, xml.into())));
    let first = page(&["p/d/", "p/d/a"], "<NextContinuationToken>n&#43;</NextContinuationToken>");
    let unmarked = page(&["p/d/a"], "<IsTruncated>true</IsTruncated>");
    let object = |name: &str| ObjectInfo { name: name.to_owned(), size: 3, modified_ms: 2000 };
    let expected = ["d/a", "d/b"].map(object);
    for (xml, name, value) in [(&first, "continuation-token", "n+"), (&unmarked, "marker", "p/d/a")]
    {
        pages([xml, &page(&["p/d/b"], "")]);
        let requests = requests_of(&s3, || assert_eq!(repository.list("d").unwrap(), expected));
        assert_eq!(requests[1].query[name], value);
    }

    let endless = page(&[], "<IsTruncated>true</IsTruncated>");
    let keyless = page(&[], "<Contents><Size>1</Size></Contents>");
    for second in [&first, &page(&["p/other"], ""), &endless, &keyless, "<html></html>", ""] {
        pages([&first, second]);
        assert!(matches!(repository.list("d"), Err(Error::Unavailable { .. })), "{second}");
    }
    for end in 0..first.len() {
        assert!(listing::parse(&first[..end], "p/", "d/").is_none(), "{}", &first[..end]);
    }
}

proptest::proptest! {
    #[test]
    fn listing_is_parsed_in_any_namespace(key in "[a-z&<é ]{1,8}", prefix in "([a-w]{1,3}:)?") {
        let escaped = key.replace('&', "&amp;").replace('<', "&#x3c;");
        let xml = page(&[&format!("p/{escaped}")], "<Prefix/>")
            .replacen('>', r#" xmlns="urn:any">"#, 1)
            .replace('<', &format!("<{prefix}"))
            .replace(&format!("<{prefix}/"), &format!("</{prefix}"));
        let objects = listing::parse(&xml, "p/", "").unwrap().objects;
        assert_eq!(objects, [ObjectInfo { name: key, size: 3, modified_ms: 2000 }]);
    }
}

#[test]
fn endpoint_selects_the_addressing_style_and_region() {
    let resolve = |bucket, endpoint: &str, env: &[(&str, &str)]| {
        let config = S3Config { endpoint: endpoint.to_owned(), ..S3Config::default() };
        let found = settings::endpoint(bucket, &config, &|name| variables(env, name));
        found.map(|e| format!("{} {}", e.bucket.base_url(), e.bucket.region())).unwrap_or_default()
    };
    for (host, expected) in [
        ("{bucket}.s.test:9", "b.s.test:9/ us-east-1"),
        ("10.0.0.1:9000/base", "10.0.0.1:9000/base/b/ us-east-1"),
        ("s3.amazonaws.com", "s3.amazonaws.com/b/ us-east-1"),
        ("s3-eu-west-1.amazonaws.com", "s3-eu-west-1.amazonaws.com/b/ eu-west-1"),
        ("s3.cn-north-1.amazonaws.com.cn", "s3.cn-north-1.amazonaws.com.cn/b/ cn-north-1"),
        ("s3.oss-cn-beijing.aliyuncs.com", "b.s3.oss-cn-beijing.aliyuncs.com/ cn-beijing"),
        ("oss-cn-wuhan-internal.aliyuncs.com", "b.oss-cn-wuhan-internal.aliyuncs.com/ cn-wuhan"),
        ("oss-accelerate.aliyuncs.com", "b.oss-accelerate.aliyuncs.com/ us-east-1"),
        ("cos.ap-beijing.myqcloud.com", "b.cos.ap-beijing.myqcloud.com/ ap-beijing"),
        ("b.cos.ap-beijing.myqcloud.com", "b.cos.ap-beijing.myqcloud.com/ ap-beijing"),
        ("{bucket}.cos.ap-beijing.myqcloud.com", "b.cos.ap-beijing.myqcloud.com/ ap-beijing"),
    ] {
        assert_eq!(resolve("b", &format!("https://{host}"), &[]), format!("https://{expected}"));
    }
    assert_eq!(resolve("b", "bucket+https://f.s.test:9", &[]), "https://f.s.test:9/ us-east-1");
    let (china, custom) = ([("AWS_REGION", "cn-north-1")], [("AWS_ENDPOINT_URL", "http://e.test")]);
    assert_eq!(resolve("b", "", &[]), "https://b.s3.us-east-1.amazonaws.com/ us-east-1");
    assert_eq!(
        resolve("b.c", "", &china),
        "https://s3.cn-north-1.amazonaws.com.cn/b.c/ cn-north-1"
    );
    assert_eq!(resolve("b", "", &custom), "http://e.test/b/ us-east-1");
    for invalid in ["s.test:9", "ftp://s.test", "http://a:b@s.test", "http://s.test/{bucket}"] {
        assert_eq!(resolve("b", invalid, &custom), "");
    }
    assert_eq!(resolve("b", "", &[("AWS_REGION", "s.test/")]), "");
}

#[test]
fn credentials_come_from_one_source() {
    let home = tempfile::tempdir().unwrap();
    fs::create_dir(home.path().join(".aws")).unwrap();
    let text = "[default]\r\naws_access_key_id = file\r\naws_secret_access_key=s\r\n\
        [other]\n# aws_access_key_id=old\naws_access_key_id=o\naws_secret_access_key=s\naws_session_token=t=";
    fs::write(home.path().join(".aws/credentials"), text).unwrap();
    let resolve = |config: &S3Config, env: &[(&str, &str)]| {
        let source = Source::new(config, &|name| variables(env, name)).ok()?;
        let found = source.get(Timestamp::now()).ok()?;
        Some(format!("{} {}", found.key(), found.token().unwrap_or("-")))
    };
    let env = [
        ("HOME", home.path().to_str().unwrap()),
        ("AWS_PROFILE", "other"),
        ("AWS_ACCESS_KEY_ID", "env"),
        ("AWS_SECRET_ACCESS_KEY", "s"),
        ("AWS_SESSION_TOKEN", "e"),
    ];
    let expected = [None, Some("file -"), Some("o t="), None, Some("env -"), Some("env e")];
    for (count, expected) in expected.into_iter().enumerate() {
        assert_eq!(resolve(&S3Config::default(), &env[..count]).as_deref(), expected);
    }
    let (access_key_id, secret_access_key) = ("id".to_owned(), "s".to_owned());
    let keys = S3Config { access_key_id, secret_access_key, ..S3Config::default() };
    assert_eq!(resolve(&keys, &env).unwrap(), "id -");
    assert_eq!(resolve(&S3Config { credentials_file: "file".to_owned(), ..keys }, &env), None);
}

#[test]
fn expired_credentials_are_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("with space").display().to_string();
    let file = S3Config { credentials_file: path.clone(), ..S3Config::default() };
    let command = S3Config { credential_process: format!("cat \"{path}\""), ..S3Config::default() };
    for source in [file, command] {
        let (s3, path) = (MockS3::start(Provider::Amazon, 1), path.clone());
        fs::write(&path, json_credentials("old")).unwrap();
        let s3_config = S3Config { endpoint: s3.endpoint(), ..source };
        let repository = open(&Config { s3: s3_config, ..mock_config(&s3) });
        // The renewal comes late, after the third rejection.
        let mut tokens = ["old", "old", "new"].into_iter();
        s3.intercept(move |request| {
            (request.query["X-Amz-Security-Token"] == "old").then(|| {
                fs::write(&path, json_credentials(tokens.next().unwrap())).unwrap();
                Fault::Error(400, "ExpiredToken")
            })
        });
        repository.put("a", b"").unwrap();
        assert_eq!(s3.injected(), 3);
    }
}

#[test]
fn credential_process_is_cached_and_renewed_before_expiry() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("output");
    let [renewed, failing, distant] =
        [(); 3].map(|()| Process::new(&format!("cat {}", path.display()), MINUTE));
    let soon = "2100-01-01T00:00:00Z".parse::<Timestamp>().unwrap() - SignedDuration::from_secs(2);
    let token = |process: &Process, now| process.get(now).unwrap().token().unwrap().to_owned();
    fs::write(&path, json_credentials("old")).unwrap();
    assert_eq!(token(&distant, Timestamp::now()), "old");
    assert_eq!([token(&failing, soon), token(&renewed, soon)], ["old"; 2]);
    fs::write(&path, json_credentials("new")).unwrap();
    thread::sleep(Duration::from_secs(1));
    assert_eq!([token(&renewed, soon), token(&distant, Timestamp::now())], ["new", "old"]);
    fs::remove_file(&path).unwrap();
    assert_eq!(token(&failing, soon), "old");
}

#[test]
fn failing_credential_process_is_reported_without_its_output() {
    let brief = Duration::from_millis(50);
    for (command, timeout, expected) in [
        (r#"sh -c "echo hush; exit 3""#, MINUTE, "exit status: 3"),
        ("echo hush", MINUTE, "expected JSON"),
        ("/nonexistent", MINUTE, "No such file"),
        ("sleep 600", brief, "no result after 50ms"),
        (r#"sh -c "exec >&-; sleep 600""#, brief, "no result after 50ms"),
    ] {
        let error = Process::new(command, timeout).get(Timestamp::now()).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hush"), "{command}: {error}");
    }
}

#[test]
fn objects_survive_seeded_faults() {
    for (seed, provider) in (0..).zip(Provider::ALL) {
        let s3 = MockS3::start(provider, seed);
        let repository = open(&mock_config(&s3)).with_retry(HEDGING);
        let faults = Faults { throttle: 0.3, lost_response: 0.2, ..Faults::default() };
        s3.set_faults(Faults { write_once: true, listing_lag: MINUTE, ..faults });
        for number in 0..30_u8 {
            let name = number.to_string();
            let size = repository.put(&name, &[number]).unwrap();
            assert_eq!(repository.size(&name), Ok(Some(size)), "{provider:?}, seed {seed}");
            assert_eq!(repository.get(&name), Ok(vec![number]), "{provider:?}, seed {seed}");
        }
        assert!(repository.list("").unwrap().is_empty() && s3.injected() > 30);
    }
}

#[test]
fn new_bucket_needs_a_key_or_an_explicit_none() {
    let s3 = MockS3::start(Provider::MinIo, 1);
    let unset = Config { encryption_key: String::new(), ..mock_config(&s3) };
    let error = Repository::open_or_create(&unset).unwrap_err().to_string();
    assert!(error.contains("backup.encryptionKey"), "{error}");
    Repository::open_or_create(&mock_config(&s3)).unwrap();
    Repository::open_or_create(&unset).unwrap();
}
