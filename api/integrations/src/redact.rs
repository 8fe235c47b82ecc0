//! URL redaction.

/// Redacts the credentials, query values and fragment of a URL. Other strings are returned
/// unchanged.
pub fn redact_url(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else { return text.to_owned() };
    let (rest, fragment) = match rest.split_once('#') {
        Some((rest, _)) => (rest, "#***"),
        None => (rest, ""),
    };
    let (place, query) = match rest.split_once('?') {
        Some((place, query)) => (place, Some(query)),
        None => (rest, None),
    };
    let cut = place.find('/').unwrap_or(place.len());
    let (authority, path) = place.split_at(cut);
    let authority = match authority.rsplit_once('@') {
        Some((_, host)) => format!("***@{host}"),
        None => authority.to_owned(),
    };
    let of = |pair: &str| match pair.split_once('=') {
        Some((name, value)) if !value.is_empty() => format!("{name}=***"),
        _ => pair.to_owned(),
    };
    let query = query.map(|query| query.split('&').map(of).collect::<Vec<_>>().join("&"));
    let query = query.map_or_else(String::new, |query| format!("?{query}"));
    format!("{scheme}://{authority}{path}{query}{fragment}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_credentials_are_redacted() {
        for (url, shown) in [
            ("http://a:1/hook", "http://a:1/hook"),
            ("https://me:hush@a/b?key=hush&x=&y#hush", "https://***@a/b?key=***&x=&y#***"),
            ("http://a?token=hush", "http://a?token=***"),
            ("http://:p@ss@a", "http://***@a"),
            ("no?url=1", "no?url=1"),
        ] {
            assert_eq!(redact_url(url), shown);
        }
    }
}
