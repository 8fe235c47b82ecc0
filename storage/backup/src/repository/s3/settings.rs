//! Resolves the S3 endpoint, region and trust roots from the settings and the environment.

use std::{fs, sync::Arc};

use rusty_s3::{Bucket, UrlStyle};
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

use crate::repository::{Error, S3Config, is_valid_segment};

const DEFAULT_REGION: &str = "us-east-1";
const VIRTUAL_HOST: &str = "://{bucket}.";
/// Precedes a URL that leads directly to the bucket, such as a custom domain of OSS.
const BUCKET_URL: &str = "bucket+";
const AMAZON: [&str; 2] = [".amazonaws.com", ".amazonaws.com.cn"];
const ALIBABA: [&str; 2] = [".aliyuncs.com", ".aliyuncs-internal.com"];
const TENCENT: [&str; 2] = [".myqcloud.com", ".tencentcos.cn"];

/// Looks up an environment variable that is not empty.
pub(in crate::repository) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(super) fn environment(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

pub(super) fn setting(value: &str, variables: &[&str], env: Environment<'_>) -> Option<String> {
    match value {
        "" => variables.iter().copied().find_map(env),
        _ => Some(value.to_owned()),
    }
}

/// The address of a bucket.
pub(in crate::repository) struct Endpoint {
    pub(super) bucket: Bucket,
    /// The same with its name in the host, if that is possible.
    pub(super) virtual_host: Option<Bucket>,
}

pub(in crate::repository) fn endpoint(
    name: &str,
    config: &S3Config,
    env: Environment<'_>,
) -> Result<Endpoint, Error> {
    let region = setting(&config.region, &["AWS_REGION", "AWS_DEFAULT_REGION"], env);
    if region.as_deref().is_some_and(|region| !is_valid_segment(region)) {
        return Err(Error::Config("invalid S3 region".to_owned()));
    }
    let url = setting(&config.endpoint, &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"], env);
    let url = url.unwrap_or_else(|| amazon_url(name, region.as_deref().unwrap_or(DEFAULT_REGION)));
    // rusty-s3 always adds the bucket's name, so the host's first label stands in for it.
    let (name, url) = match url.strip_prefix(BUCKET_URL).zip(host(&url).split_once('.')) {
        Some((rest, (label, _))) => {
            (label, rest.replacen(&format!("://{label}."), VIRTUAL_HOST, 1))
        }
        None => (name, url.clone()),
    };
    let mut is_virtual = url.contains(VIRTUAL_HOST);
    let mut url = url.replacen(VIRTUAL_HOST, "://", 1);
    if is_in(host(&url), &ALIBABA) || is_in(host(&url), &TENCENT) {
        // Their consoles show endpoints that start with the bucket.
        (is_virtual, url) = (true, url.replacen(&format!("://{name}."), "://", 1));
    }
    let region = region.as_deref().or_else(|| region_of(host(&url))).unwrap_or(DEFAULT_REGION);
    let bucket = |style| {
        let url = Some(&url).filter(|url| !url.contains(['@', '?', '#', '{']))?.parse().ok()?;
        Bucket::new(url, style, name.to_owned(), region.to_owned()).ok()
    };
    let virtual_host = bucket(UrlStyle::VirtualHost);
    let bucket = if is_virtual { virtual_host.clone() } else { bucket(UrlStyle::Path) };
    let message = "the S3 endpoint must be an http:// or https:// URL without credentials";
    Ok(Endpoint { bucket: bucket.ok_or_else(|| Error::Config(message.to_owned()))?, virtual_host })
}

fn host(url: &str) -> &str {
    url.split_once("://").unwrap_or_default().1.split([':', '/']).next().unwrap_or_default()
}

fn is_in(host: &str, domains: &[&str]) -> bool {
    domains.iter().any(|domain| host.ends_with(domain))
}

fn region_of(host: &str) -> Option<&str> {
    let mut labels = host.split('.');
    let region = if is_in(host, &ALIBABA) {
        labels.find_map(|label| label.strip_prefix("oss-"))?.trim_end_matches("-internal")
    } else if is_in(host, &TENCENT) {
        labels.skip_while(|label| !matches!(*label, "cos" | "cos-internal")).nth(1)?
    } else if is_in(host, &AMAZON) {
        let mut labels = labels.rev().map(|label| label.trim_start_matches("s3-"));
        labels.find(|label| label.matches('-').count() >= 2 && label.ends_with(char::is_numeric))?
    } else {
        return None;
    };
    Some(region).filter(|region| is_valid_segment(region) && !region.contains("accelerate"))
}

fn amazon_url(bucket: &str, region: &str) -> String {
    // The wildcard certificate covers only one DNS label.
    let is_label = bucket.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    let separator = if is_label { VIRTUAL_HOST } else { "://" };
    let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("https{separator}s3.{region}.amazonaws.com{suffix}")
}

pub(super) fn tls(config: &S3Config, env: Environment<'_>) -> Result<TlsConfig, Error> {
    let mut roots = Vec::new();
    if let Some(path) = setting(&config.ca_file, &["AWS_CA_BUNDLE"], env) {
        let invalid = |reason: String| Error::Config(format!("S3 CA file {path}: {reason}"));
        let pem = fs::read(&path).map_err(|error| invalid(error.to_string()))?;
        for item in parse_pem(&pem) {
            if let PemItem::Certificate(root) = item.map_err(|_| invalid("invalid PEM".into()))? {
                roots.push(root);
            }
        }
        if roots.is_empty() {
            return Err(invalid("it contains no certificate".into()));
        }
    }
    let system = rustls_native_certs::load_native_certs().certs;
    roots.extend(system.iter().map(|der| Certificate::from_der(der).to_owned()));
    // Fall back to the bundled roots in an image without ca-certificates.
    let roots =
        if roots.is_empty() { RootCerts::WebPki } else { RootCerts::new_with_certs(&roots) };
    #[expect(deprecated, reason = "all other TLS uses ring too")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    Ok(TlsConfig::builder().unversioned_rustls_crypto_provider(provider).root_certs(roots).build())
}
