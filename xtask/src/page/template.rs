//! Replaces the `{{DIRECTIVE}}`s of the page's template.
//!
//! | Directive | Replacement |
//! |---|---|
//! | `about NAME` | A text of the results, such as `date` |
//! | `median FIGURE` | The figure's median over all runs |
//! | `table TITLE`, and a line per row | A [`Table`] |
//! | `grid TITLE`, and a line per figure and per workload | A [`Table`] with every figure for every workload |
//! | `comment TEXT` | Nothing |
//! | `promise WORKLOAD FIGURE MIN TEXT` | Nothing. A median below `MIN` is listed by `not-ahead` |
//! | `not-ahead` | List items, if any: the rows in which Jindou is not ahead, and the missed promises |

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
            "table" | "grid" => {
                let parse = if name == "grid" { Table::parse_grid } else { Table::parse };
                let table = parse(argument, results)?;
                page += &table.render();
                not_ahead.extend(table.not_ahead());
            }
            "comment" => {}
            "promise" => not_ahead.extend(missed_promise(argument, results)?),
            "not-ahead" => not_ahead_at = Some(page.len()),
            _ => bail!("unknown directive {name}"),
        }
        // These must leave no empty line behind.
        if matches!(name, "comment" | "promise" | "not-ahead") {
            rest = rest.strip_prefix('\n').unwrap_or(rest);
        }
        page += rest;
    }
    if let Some(at) = not_ahead_at {
        let list: String = not_ahead.into_iter().map(|item| item + "\n").collect();
        page.insert_str(at, &list);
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
