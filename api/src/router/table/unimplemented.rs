//! v2 routes that are not implemented: Go's pprof.

use super::{Ports::Api, RouteSpec, get, row::Switch::Profiling};

const PROFILES: &str = "Profiles";

pub(super) const ROWS: &[RouteSpec] = &[
    get(Api, "/debug/pprof", PROFILES).when(Profiling),
    get(Api, "/debug/pprof/", PROFILES).when(Profiling),
    get(Api, "/debug/pprof/{*path}", PROFILES).with("path=heap").when(Profiling),
];
