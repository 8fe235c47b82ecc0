//! Tests against scripted responses. `tests/s3` covers a real server.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpListener,
    sync::mpsc::{self, Receiver},
};

use super::*;

/// Closes the connection before the end of the body.
const TRUNCATED: u16 = 0;

fn config(endpoint: &str) -> S3Config {
    S3Config {
        endpoint: endpoint.to_owned(),
        region: "test".to_owned(),
        access_key_id: "id".to_owned(),
        secret_access_key: "hush".to_owned(),
        ..S3Config::default()
    }
}

/// Returns a client of a loopback server that sends these responses, and the request heads.
fn scripted(responses: &[(u16, &str)]) -> (S3, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let responses: Vec<_> =
        responses.iter().map(|&(status, body)| (status, body.to_owned())).collect();
    let (sender, requests) = mpsc::channel();
    thread::spawn(move || {
        for (status, body) in responses {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let mut head = String::new();
            while stream.read_line(&mut head).unwrap() > 2 {}
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            stream.read_exact(&mut vec![0; length.map_or(0, |n| n.parse().unwrap())]).unwrap();
            sender.send(head).unwrap();
            let (status, length) =
                if status == TRUNCATED { (200, 1000) } else { (status, body.len()) };
            let response = format!(
                "HTTP/1.1 {status} X\r\nlocation: /moved\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
            );
            stream.get_mut().write_all(response.as_bytes()).unwrap();
        }
    });
    (S3::new("bucket", "p/".to_owned(), &config(&endpoint)).unwrap(), requests)
}

fn page(keys: &[&str], token: &str) -> String {
    let mut xml =
        String::from(r#"<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">"#);
    for key in keys {
        xml += &format!("<Contents><Key>{key}</Key><Size>3</Size>");
        xml += "<LastModified>1970-01-01T00:00:02.000Z</LastModified></Contents>";
    }
    if !token.is_empty() {
        xml += &format!("<NextContinuationToken>{token}</NextContinuationToken>");
    }
    xml + "</ListBucketResult>"
}

fn variables(pairs: &[(&str, &str)], name: &str) -> Option<String> {
    pairs.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_owned())
}

#[test]
fn transient_failures_are_retried() {
    let (s3, requests) = scripted(&[(503, ""), (200, ""), (TRUNCATED, "ab"), (200, "abc")]);
    s3.put("a", b"abc").unwrap();
    assert_eq!(s3.get("a").unwrap().unwrap(), b"abc");
    let retry = requests.iter().nth(1).unwrap();
    assert!(retry.starts_with("PUT /bucket/p/a?X-Amz-") && !retry.contains("hush"), "{retry}");
    assert!(retry.contains("content-md5: kAFQmDzST7DWlj99KOF/cg=="), "{retry}");
}

#[test]
fn rejections_are_reported_without_the_signed_request() {
    let denied = "<Code>AccessDenied</Code><Message>No</Message><Request>X-Amz-Signature</Request>";
    for (status, body, expected) in [
        (403, denied, "HTTP 403 AccessDenied: No"),
        (404, "<Code>NoSuchBucket</Code>", "HTTP 404 NoSuchBucket"),
        (404, "<html>", "HTTP 404"),
        (307, "", "HTTP 307"),
    ] {
        let (s3, _requests) = scripted(&[(status, body), (404, "<Code>NoSuchKey</Code>")]);
        let error = s3.get("a").unwrap_err().to_string();
        assert!(error.ends_with(&format!("/bucket/p/a: {expected}")), "{error}");
        assert_eq!(s3.get("a"), Ok(None));
    }
}

#[test]
fn listing_is_complete_or_fails() {
    let first = page(&["p/d/", "p/d/a"], "next");
    let (s3, requests) = scripted(&[(200, &first), (200, &page(&["p/d/b"], ""))]);
    let object = |name: &str| ObjectInfo { name: name.to_owned(), size: 3, modified_ms: 2000 };
    assert_eq!(s3.list("d/").unwrap(), ["d/a", "d/b"].map(object));
    assert!(requests.iter().nth(1).unwrap().contains("continuation-token=next"));

    for second in [first.as_str(), &page(&["p/other"], ""), "<html></html>", ""] {
        let (s3, _requests) = scripted(&[(200, &first), (200, second)]);
        assert!(matches!(s3.list("d/"), Err(Error::Unavailable { .. })), "{second}");
    }
    for end in 0..first.len() {
        assert!(parse_page(&first[..end], "p/", "d/").is_none(), "{}", &first[..end]);
    }
}

#[test]
fn descriptor_is_written_conditionally_into_an_empty_prefix() {
    let (empty, used) = (page(&["p/"], ""), page(&["p/photo"], ""));
    let (s3, requests) =
        scripted(&[(200, &used), (200, &empty), (412, ""), (200, &empty), (501, ""), (200, "")]);
    for expected in [&[][..], &[true], &[true, false]] {
        s3.initialize(b"{}").unwrap();
        let puts = requests.try_iter().filter(|head| head.starts_with("PUT"));
        let conditional: Vec<_> = puts.map(|head| head.contains("if-none-match: *")).collect();
        assert_eq!(conditional, expected);
    }
}

#[test]
fn endpoint_selects_the_addressing_style() {
    let url = |bucket, endpoint: &str, env: &[(&str, &str)]| {
        let config = S3Config { endpoint: endpoint.to_owned(), ..S3Config::default() };
        let bucket = settings::bucket(bucket, &config, &|name| variables(env, name));
        bucket.map(|bucket| bucket.base_url().to_string()).unwrap_or_default()
    };
    let (china, custom) = ([("AWS_REGION", "cn-north-1")], [("AWS_ENDPOINT_URL", "http://e.test")]);
    assert_eq!(url("b", "", &[]), "https://b.s3.us-east-1.amazonaws.com/");
    assert_eq!(url("b.c", "", &china), "https://s3.cn-north-1.amazonaws.com.cn/b.c/");
    assert_eq!(url("b", "", &custom), "http://e.test/b/");
    assert_eq!(url("b", "https://{bucket}.s.test:9", &custom), "https://b.s.test:9/");
    for invalid in ["s.test:9", "ftp://s.test", "http://a:b@s.test", "http://s.test/{bucket}"] {
        assert_eq!(url("b", invalid, &[]), "");
    }
    assert_eq!(url("b", "", &[("AWS_REGION", "s.test/")]), "");
}

#[test]
fn credentials_come_from_one_source() {
    let home = tempfile::tempdir().unwrap();
    fs::create_dir(home.path().join(".aws")).unwrap();
    let text = "[default]\r\naws_access_key_id = file\r\naws_secret_access_key=s\r\n\
        [other]\n# aws_access_key_id=old\naws_access_key_id=o\naws_secret_access_key=s\naws_session_token=t=";
    fs::write(home.path().join(".aws/credentials"), text).unwrap();
    let resolve = |config: &S3Config, env: &[(&str, &str)]| {
        let found = settings::credentials(config, &|name| variables(env, name)).ok()?;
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
    assert_eq!(resolve(&config(""), &env).unwrap(), "id -");
}
