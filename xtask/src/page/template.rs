//! Replaces the `{{DIRECTIVE}}`s of the page's template.
//!
//! | Directive | Replacement |
//! |---|---|
//! | `about NAME` | A text of the results, such as `date` |
//! | `median FIGURE` | The figure's median over all runs |
//! | `table TITLE`, and a line per row | A [`Table`] |
//! | `promise WORKLOAD FIGURE MIN TEXT` | Nothing. A median below `MIN` is listed by `not-ahead` |
//! | `not-ahead` | The rows of all tables in which Jindou is not ahead, and the missed promises |

use anyhow::{Context, bail};

use super::{
    number,
    results::{Results, Role, spread},
    table::Table,
};

pub(super) fn render(template: &str, results: &Results) -> anyhow::Result<String> {
    let mut parts = template.split("{{");
    let mut page = parts.next().unwrap_or_default().to_owned();
    let (mut not_ahead, mut not_ahead_at) = (Vec::new(), None);
    for part in parts {
        let (directive, mut rest) = part.split_once("}}").context("a directive is not closed")?;
        let (name, argument) = directive.split_once(' ').unwrap_or((directive, ""));
        match name {
            "about" => {
                let text = results.about.get(argument);
                page.push_str(text.with_context(|| format!("the results have no {argument}"))?);
            }
            "median" => {
                let spread = spread(&results.runs, argument);
                page += &spread.map_or("–".to_owned(), |spread| number(spread.median));
            }
            "table" => {
                let table = Table::parse(argument, results)?;
                page += &table.render();
                not_ahead.extend(table.not_ahead());
            }
            "promise" => {
                not_ahead.extend(missed_promise(argument, results)?);
                rest = rest.strip_prefix('\n').unwrap_or(rest);
            }
            "not-ahead" => not_ahead_at = Some(page.len()),
            _ => bail!("unknown directive {name}"),
        }
        page += rest;
    }
    if let Some(at) = not_ahead_at {
        let list = not_ahead.join("\n");
        page.insert_str(at, if list.is_empty() { "No such result in this run." } else { &list });
    }
    Ok(page)
}

fn missed_promise(argument: &str, results: &Results) -> anyhow::Result<Option<String>> {
    let words: Vec<&str> = argument.splitn(4, ' ').collect();
    let [workload, figure, min, text] = words[..] else {
        bail!("a promise needs a workload, a figure, a minimum and a text");
    };
    let min: f64 = min.parse().context("the minimum of a promise")?;
    let subjects = results.servers.iter().filter(|server| server.role == Role::Subject);
    let runs = subjects.flat_map(|server| results.runs(workload, &server.name));
    let missed = spread(runs, figure).filter(|spread| spread.median < min);
    Ok(missed.map(|spread| format!("- {text}: {}, below {min}.", number(spread.median))))
}
