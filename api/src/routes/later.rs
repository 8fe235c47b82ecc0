//! v2 routes that are not implemented: Go's pprof.

use super::{Ports::Api, Row, get, row::Switch::Profiling};

const PROFILES: &str = "Profiles";

pub(super) const ROWS: &[Row] = &[
    get(Api, "/debug/pprof", PROFILES).when(Profiling),
    get(Api, "/debug/pprof/", PROFILES).when(Profiling),
    get(Api, "/debug/pprof/{*path}", PROFILES).with("path=heap").when(Profiling),
];
