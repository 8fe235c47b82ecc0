//! Finds the peak rate of `send` in a closed loop, then offers a multiple of it in an open loop.

use std::time::Instant;

use anyhow::ensure;
use serde_json::{Value, json};

use super::{Applied, observe};
use crate::{
    args::{Load, OverloadArgs, SendArgs},
    report::{Report, thousands_f},
    workload::messages,
};

const FACTOR_MAX: f64 = 100.0;

pub(crate) fn run(args: &OverloadArgs) -> anyhow::Result<Report> {
    let OverloadArgs { send, observation, factor, peak } = args;
    ensure!(
        *factor > 0.0 && *factor <= FACTOR_MAX,
        "--factor must be above 0 and at most {FACTOR_MAX}"
    );
    ensure!(
        send.load.rate.is_none() && send.load.knee.is_none() && send.load.messages.is_none(),
        "overload sets its own rate: --rate, --knee and --messages do not apply"
    );
    let (peak, failures) = if let Some(peak) = peak {
        (*peak, Vec::new())
    } else {
        let (closed, _) = messages::send(send, Instant::now(), false)?;
        (goodput(&closed), closed.failures)
    };
    ensure!(peak > 0.0, "no send was acknowledged while measuring the peak");
    let clock = Instant::now();
    let mut report =
        observe(&send.common, observation, clock, || offer(send, peak * factor, clock))?;
    let percent = 100.0 * goodput(&report) / peak;
    let title = format!(
        "overload   {factor} times the peak of {}/s: goodput {percent:.0}% of the peak",
        thousands_f(peak)
    );
    report.lines.insert(0, title);
    report.add("peak_per_s", peak.into());
    report.add("goodput_percent", percent.into());
    if let Some(Value::Object(settings)) = report.json.get_mut("settings") {
        settings.insert("workload".to_owned(), json!("overload"));
        settings.insert("factor".to_owned(), json!(factor));
    }
    report.failures.extend(failures.iter().map(|failure| format!("at the peak: {failure}")));
    Ok(report)
}

/// Successful SENDACKs per second of the measured time.
fn goodput(report: &Report) -> f64 {
    report.json.get("acked_per_s").and_then(Value::as_f64).unwrap_or(0.0)
}

fn offer(send: &SendArgs, rate: f64, clock: Instant) -> anyhow::Result<Applied> {
    let load = Load { rate: Some(rate.ceil()), ..send.load.clone() };
    // A generator that is behind must stop on time too, because recovery counts from then.
    let (report, window) = messages::send(&SendArgs { load, ..send.clone() }, clock, true)?;
    let accepted = report.json.pointer("/check/acked").and_then(Value::as_u64).unwrap_or(0);
    Ok(Applied { report, span: window.start..window.end, accepted })
}
