//! The agent: runs workloads for coordinators, one at a time.

use std::{
    net::{TcpListener, TcpStream},
    sync::mpsc::channel,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};

use super::{
    CLOCK_SAMPLES, ControlMessage, VERSION,
    link::{Link, Side, read_secret},
    part::Threads,
};
use crate::args::AgentArgs;

/// Listens until the process exits.
pub(crate) fn agent(args: &AgentArgs) -> anyhow::Result<()> {
    let secret = read_secret(&args.secret)?;
    let listener =
        TcpListener::bind(&args.listen).with_context(|| format!("listen on {}", args.listen))?;
    crate::print_status(&format!("listening for coordinators on {}", listener.local_addr()?));
    serve(&listener, &secret)
}

/// Serves authenticated coordinators, one at a time.
///
/// # Errors
/// Accepting a connection failed.
pub fn serve(listener: &TcpListener, secret: &[u8]) -> anyhow::Result<()> {
    loop {
        let (socket, coordinator) = listener.accept().context("accept")?;
        match handle_coordinator(socket, secret) {
            Ok(()) => crate::print_status(&format!("{coordinator}: done")),
            Err(error) => crate::print_status(&format!("{coordinator}: {error:#}")),
        }
    }
}

fn handle_coordinator(socket: TcpStream, secret: &[u8]) -> anyhow::Result<()> {
    let mut link = Link::new(socket, Side::Agent, secret)?;
    if !matches!(link.recv()?, ControlMessage::Version(version) if version == [VERSION]) {
        let reason = format!("version mismatch: the agent runs {VERSION}");
        link.send(&ControlMessage::Failed(reason.clone()))?;
        bail!(reason);
    }
    let clock = adopt_clock(&mut link)?;
    let ControlMessage::Start(job) = link.recv()? else { bail!("expected a Start message") };
    let (mut writer, (output, events)) = (link.writer()?, channel());
    let threads = Threads::start(&job, clock, None, output).or_else(|error| {
        writer.send(&ControlMessage::Failed(format!("{error:#}"))).and(Err(error))
    })?;
    let relay = move || {
        events
            .iter()
            .try_for_each(|event| writer.send(&ControlMessage::FromPart(event)))
            .inspect_err(|_| writer.close())
    };
    std::thread::Builder::new().spawn(relay)?;
    while let Ok(ControlMessage::ToParts(message)) = link.recv() {
        threads.broadcast(&message);
    }
    Ok(())
}

/// The origin of the coordinator's clock, to within half a round trip.
fn adopt_clock(link: &mut Link) -> anyhow::Result<Instant> {
    let mut best = (Duration::MAX, None);
    for _ in 0..CLOCK_SAMPLES {
        let start = Instant::now();
        link.send(&ControlMessage::GetTime)?;
        let ControlMessage::Time(time) = link.recv()? else { bail!("expected a Time message") };
        let round_trip = start.elapsed();
        best = best.min((round_trip, (start + round_trip / 2).checked_sub(time)));
    }
    best.1.context("invalid time")
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const SECRET: &[u8] = b"0123456789abcdef";

    #[test]
    fn either_side_reports_a_version_mismatch() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            handle_coordinator(listener.accept().unwrap().0, SECRET).unwrap_err();
            // An agent of 0.4.0 takes the version for a command line.
            let mut link = Link::new(listener.accept().unwrap().0, Side::Agent, SECRET).unwrap();
            link.recv().unwrap();
            link.send(&ControlMessage::Failed("unrecognized subcommand".to_owned())).unwrap();
        });
        let mut link =
            Link::new(TcpStream::connect(address).unwrap(), Side::Coordinator, SECRET).unwrap();
        link.send(&serde_json::from_str(r#"{"Begin":["send"]}"#).unwrap()).unwrap();
        let response = serde_json::to_string(&link.recv().unwrap()).unwrap();
        assert!(response.starts_with(r#"{"Failed":"version mismatch"#), "{response}");

        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&secret, SECRET).unwrap();
        let line = format!(
            "idle --target tcp://{address} --agents {address} --secret {}",
            secret.path().display()
        );
        let error = crate::run(line.split(' ').map(Into::into)).unwrap_err();
        assert!(format!("{error:#}").contains("version mismatch"), "{error:#}");
    }
}
