//! The routes as a self-contained HTML page, without scripts or external resources.

use crate::route_spec::{Ports, RouteGroup, RouteSpec, Verb};

const HEAD: &str = r#"<!doctype html>
<html lang="en"><head><meta charset="utf-8"><title>Jindou API</title>
<meta name="viewport" content="width=device-width">
<style>
body { font: 16px/1.5 system-ui, sans-serif; max-width: 60em; margin: 2em auto; padding: 0 1em }
li { margin: .5em 0 } ul { list-style: none; padding: 0 } pre { overflow-x: auto; margin: 0 }
code { font-size: 14px } pre, small { color: #666 }
</style></head>
<body><h1>Jindou API</h1>
<p>OpenAPI document: <a href="/docs/openapi.json">openapi.json</a></p>
"#;

pub(super) fn page(groups: &[RouteGroup]) -> String {
    let mut page = HEAD.to_owned();
    for (name, rows) in groups {
        let items: String = rows.iter().filter(|row| row.is_served()).map(item).collect();
        if !items.is_empty() {
            page += &format!("<h2>{}</h2>\n<ul>\n{items}</ul>\n", escaped(name));
        }
    }
    page + "</body></html>\n"
}

fn item(row: &RouteSpec) -> String {
    let method = match row.verb {
        Verb::Get => "GET",
        Verb::Post => "POST",
        Verb::Any => "ANY",
    };
    let port = match row.ports {
        Ports::Api => "",
        Ports::Manager => " <small>manager port</small>",
        Ports::Both => " <small>both ports</small>",
    };
    let (path, summary) = (escaped(row.path), escaped(row.summary));
    let mut item = format!("<li><code>{method} {path}</code>{port}<br>{summary}");
    if !row.params.is_empty() {
        item += &format!("<pre>{method} {}</pre>", escaped(&row.target()));
    }
    if let Some(body) = &row.body {
        item += &format!("<pre>{}</pre>", escaped(body.example));
    }
    item + "</li>\n"
}

/// Escapes a string for HTML element content.
fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
