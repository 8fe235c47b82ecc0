//! Resolves the S3 endpoint, credentials and trust roots from the settings, the environment and
//! files. No instance metadata service is contacted.

use std::fs;

use rusty_s3::{Bucket, Credentials, UrlStyle};
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

use crate::repository::{Error, S3Config, is_valid_segment};

const DEFAULT_REGION: &str = "us-east-1";
const VIRTUAL_HOST: &str = "://{bucket}.";

/// Looks up an environment variable that is not empty.
type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(super) fn environment(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn setting(value: &str, variables: &[&str], env: Environment<'_>) -> Option<String> {
    match value {
        "" => variables.iter().copied().find_map(env),
        _ => Some(value.to_owned()),
    }
}

pub(in crate::repository) fn bucket(
    name: &str,
    config: &S3Config,
    env: Environment<'_>,
) -> Result<Bucket, Error> {
    let region = setting(&config.region, &["AWS_REGION", "AWS_DEFAULT_REGION"], env);
    let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
    if !is_valid_segment(&region) {
        return Err(Error::Config("invalid S3 region".to_owned()));
    }
    let endpoint = setting(&config.endpoint, &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"], env);
    let endpoint = endpoint.unwrap_or_else(|| amazon_endpoint(name, &region));
    let style =
        if endpoint.contains(VIRTUAL_HOST) { UrlStyle::VirtualHost } else { UrlStyle::Path };
    Some(endpoint.replacen(VIRTUAL_HOST, "://", 1))
        .filter(|url| !url.contains(['@', '?', '#', '{']))
        .and_then(|url| Bucket::new(url.parse().ok()?, style, name.to_owned(), region).ok())
        .ok_or_else(|| {
            let message = "the S3 endpoint must be an http:// or https:// URL without credentials";
            Error::Config(message.to_owned())
        })
}

fn amazon_endpoint(bucket: &str, region: &str) -> String {
    // The wildcard certificate covers only one DNS label.
    let is_label = bucket.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    let separator = if is_label { VIRTUAL_HOST } else { "://" };
    let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("https{separator}s3.{region}.amazonaws.com{suffix}")
}

/// Takes all parts from the first source that has any, so that two identities are never mixed.
pub(super) fn credentials(config: &S3Config, env: Environment<'_>) -> Result<Credentials, Error> {
    const VARIABLES: [&str; 3] =
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

    let mut parts = [&config.access_key_id, &config.secret_access_key, &config.session_token]
        .map(|value| setting(value, &[], env));
    if parts.iter().all(Option::is_none) {
        parts = VARIABLES.map(env);
    }
    if parts.iter().all(Option::is_none) {
        let text = credentials_file(env)?;
        let profile = env("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
        parts = VARIABLES.map(|key| profile_value(&text, &profile, key).map(str::to_owned));
    }
    match parts {
        [Some(id), Some(secret), None] => Ok(Credentials::new(id, secret)),
        [Some(id), Some(secret), Some(token)] => Ok(Credentials::new_with_token(id, secret, token)),
        _ => Err(Error::Config(
            "S3 credentials are missing or incomplete; set backup.s3.accessKeyId and backup.s3.secretAccessKey, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned(),
        )),
    }
}

/// The default file is optional; one that is named explicitly must be readable.
fn credentials_file(env: Environment<'_>) -> Result<String, Error> {
    let Some(path) = env("AWS_SHARED_CREDENTIALS_FILE") else {
        let path = env("HOME").map(|home| format!("{home}/.aws/credentials"));
        return Ok(path.and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default());
    };
    fs::read_to_string(path)
        .map_err(|error| Error::Config(format!("cannot read AWS_SHARED_CREDENTIALS_FILE: {error}")))
}

/// Looks up a key in a section of an INI file.
pub(super) fn profile_value<'a>(text: &'a str, profile: &str, key: &str) -> Option<&'a str> {
    let header = format!("[{profile}]");
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let section = lines.skip_while(|line| !line.starts_with(&header)).skip(1);
    section
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.split_once('='))
        .find(|(name, _)| name.trim().eq_ignore_ascii_case(key))
        .map(|(_, value)| value.trim())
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
    Ok(TlsConfig::builder().root_certs(roots).build())
}
