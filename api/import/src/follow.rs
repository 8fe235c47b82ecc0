//! `--follow`: repeats passes until a signal announces the cut-over.

use std::{
    io::{self, Write},
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    time::{Duration, Instant},
};

use signal_hook::{
    consts::{SIGINT, SIGTERM},
    iterator::Signals,
};

use super::{
    client::ImportError,
    pass::{Importer, Mode},
    report::Report,
};

/// Within these limits, the interval between passes equals the duration of the last one.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

pub(super) const STILL_PAUSED: &str = "The target rejects writes until an import finishes, or until you run `jindou cluster unpause writes`.";

/// Reports the first SIGINT or SIGTERM. The second one exits the process.
pub(super) fn catch_signals() -> io::Result<Receiver<()>> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut signals = signals.forever();
        signals.next();
        // The import may have ended, and stderr may be closed.
        let _ = sender.send(());
        let _ = writeln!(io::stderr(), "\nthe next pass is the final one; signal again to abort");
        if let Some(signal) = signals.next() {
            let _ = writeln!(io::stderr(), "\naborted: the target is incomplete\n{STILL_PAUSED}");
            std::process::exit(128 + signal);
        }
    });
    Ok(receiver)
}

pub(super) fn until_cut_over(
    importer: &mut Importer,
    cut_over: &Receiver<()>,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    for number in 1_u64.. {
        let started = Instant::now();
        let result = importer.pass(Mode::CatchUp);
        // The final report would come too late, when the source's writers have been stopped.
        if let (1, Ok(report @ Report { refusal: None, .. })) = (number, &result) {
            report.print_rejections(out)?;
        }
        match result {
            Ok(report) if report.refusal.is_some() => {
                report.print(false, out)?;
                return report.into_result();
            }
            Ok(report) if report.is_clean() => {
                let (rows, seconds) = (report.changed_rows(), started.elapsed().as_secs_f64());
                writeln!(out, "pass {number}: caught up, {rows} rows changed in {seconds:.1} s")?;
            }
            Ok(report) => {
                writeln!(out, "pass {number}: incomplete, retrying")?;
                report.print_failures(false, out)?;
            }
            Err(ImportError::Request(error)) if number > 1 => {
                writeln!(out, "pass {number}: failed, retrying: {error}")?;
            }
            Err(error) => return Err(error.into()),
        }
        out.flush()?;
        let interval = started.elapsed().clamp(INTERVAL_MIN, INTERVAL_MAX);
        if cut_over.recv_timeout(interval) != Err(RecvTimeoutError::Timeout) {
            break;
        }
    }
    Ok(())
}
