//! v2 routes that are not implemented: Go's pprof.

use crate::route_spec::{Ports::Api, RouteSpec, Switch::Profiling, get};

const PROFILES: &str = "Profiles";

pub(super) const ROUTES: &[RouteSpec] = &[
    get(Api, "/debug/pprof", PROFILES).when(Profiling),
    get(Api, "/debug/pprof/", PROFILES).when(Profiling),
    get(Api, "/debug/pprof/{*path}", PROFILES).with("path=heap").when(Profiling),
];
