//! Fan-out against mock NATS and Centrifugo servers.

use crate::standin::hub::Flaw;
use crate::standin::{Fault, StandIn, centrifugo, nats};
use crate::{FAULTY, bench_alone};

/// Each fault affects one in 50 messages, for all 30 members.
#[test]
fn fan_out_of_other_servers_is_measured_and_proved_the_same_way() {
    let server = StandIn::start(Fault::None);
    let start =
        |kind, flaw| if kind == "nats" { nats::start(flaw) } else { centrifugo::start(flaw) };
    for kind in ["nats", "centrifugo"] {
        for (flaw, told) in [
            (Flaw::None, Ok(())),
            (Flaw::Lose, Err("12 messages were acknowledged and never delivered")),
            (Flaw::Double, Err("360 RECVs or SENDACKs were duplicated")),
            (Flaw::Swap, Err("360 RECVs were out of order")),
        ] {
            let port = start(kind, flaw);
            let line = format!(
                "fanout --target {kind}://127.0.0.1:{port} -g 30 -k 60 --verify 1 {FAULTY}"
            );
            let (verdict, json) = bench_alone(&server, &line);
            assert_eq!(verdict, told.map_err(str::to_owned), "{kind} {flaw:?}: {json:#}");
            let (check, lost) = (&json["check"], if flaw == Flaw::Lose { 360 } else { 0 });
            assert_eq!(check["acked"], 600, "{kind} {flaw:?}");
            assert_eq!(check["delivered"], 18_000 - lost, "{kind} {flaw:?}");
            assert_eq!(check["keys_wrong"], 0, "{kind} {flaw:?}");
        }
    }
    let line = format!("send --target nats://127.0.0.1:{} -n 2", nats::start(Flaw::None));
    let (verdict, _) = bench_alone(&server, &line);
    assert_eq!(verdict.unwrap_err(), "NATS and Centrifugo targets support only fanout, without agents");
}
