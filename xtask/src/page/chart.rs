//! A standalone SVG of p99 latency against the offered rate, on logarithmic axes.

use jindou_bench_common::escape;

use super::{
    number,
    results::{Results, spread},
    search::{P99, Search, Step, Verdict},
};

const WIDTH: f64 = 760.0;
const HEIGHT: f64 = 400.0;
const LEFT: f64 = 70.0;
const RIGHT: f64 = 730.0;
const TOP: f64 = 44.0;
const BOTTOM: f64 = 346.0;
/// The Okabe-Ito palette, which remains distinct with colour blindness.
const COLOURS: [&str; 6] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9"];

struct Point {
    rate: f64,
    p99_ms: f64,
    is_sustained: bool,
}

struct Axis {
    ticks: Vec<f64>,
    /// The coordinates of the first and the last tick.
    from: f64,
    to: f64,
}

pub(super) fn render(results: &Results) -> String {
    let series = results.servers.iter().map(|server| {
        let steps = Search::new(results, &server.name).steps;
        (server.name.as_str(), steps.iter().filter_map(Point::of).collect::<Vec<_>>())
    });
    let series: Vec<_> = series.filter(|(_, points)| !points.is_empty()).collect();
    let points = || series.iter().flat_map(|(_, points)| points);
    let (limit, first_rate) = (results.search.limit_ms, results.search.first_rate);
    let x = Axis::new(points().map(|point| point.rate).chain([first_rate]), LEFT, RIGHT);
    let y = Axis::new(points().map(|point| point.p99_ms).chain([limit]), BOTTOM, TOP);
    let mut svg = vec![
        format!(
            "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {WIDTH} {HEIGHT}' width='{WIDTH}' \
             height='{HEIGHT}' font-family='sans-serif' font-size='13' fill='#333'>"
        ),
        "<title>p99 latency against offered sends per second</title>".to_owned(),
        "<rect width='100%' height='100%' fill='white'/>".to_owned(),
    ];
    svg.extend(grid(&x, &y));
    let at = y.position(limit);
    svg.push(format!("<path d='M{LEFT} {at:.1}H{RIGHT}' stroke='#333' stroke-dasharray='6 4'/>"));
    let mut legend = LEFT;
    for ((name, points), colour) in series.iter().zip(COLOURS.iter().cycle()) {
        svg.extend(curve(points, colour, &x, &y));
        svg.push(format!("<path d='M{legend} 20h20' stroke='{colour}' stroke-width='3'/>"));
        svg.push(text(legend + 26.0, 24.0, "start", name));
        legend += 52.0 + 7.5 * name.chars().count() as f64;
    }
    svg.push("</svg>\n".to_owned());
    svg.join("\n")
}

fn grid(x: &Axis, y: &Axis) -> Vec<String> {
    let mut svg = Vec::new();
    for tick in &x.ticks {
        let at = x.position(*tick);
        svg.push(format!("<path d='M{at:.1} {TOP}V{BOTTOM}' stroke='#e4e4e4'/>"));
        svg.push(text(at, BOTTOM + 20.0, "middle", &number(*tick)));
    }
    for tick in &y.ticks {
        let at = y.position(*tick);
        svg.push(format!("<path d='M{LEFT} {at:.1}H{RIGHT}' stroke='#e4e4e4'/>"));
        svg.push(text(LEFT - 10.0, at + 4.0, "end", &number(*tick)));
    }
    svg.push(text(f64::midpoint(LEFT, RIGHT), HEIGHT - 12.0, "middle", "Offered sends per second"));
    let label = text(-f64::midpoint(TOP, BOTTOM), 16.0, "middle", "p99 latency, ms");
    svg.push(format!("<g transform='rotate(-90)'>{label}</g>"));
    svg
}

/// Rates that were not sustained have hollow markers.
fn curve(points: &[Point], colour: &str, x: &Axis, y: &Axis) -> Vec<String> {
    let place = |point: &Point| (x.position(point.rate), y.position(point.p99_ms));
    let path: Vec<_> = points.iter().map(place).map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
    let stroke = format!("stroke='{colour}' stroke-width='2'");
    let mut svg = vec![format!("<polyline points='{}' fill='none' {stroke}/>", path.join(" "))];
    svg.extend(points.iter().map(|point| {
        let ((x, y), fill) = (place(point), if point.is_sustained { colour } else { "white" });
        format!("<circle cx='{x:.1}' cy='{y:.1}' r='3.5' fill='{fill}' {stroke}/>")
    }));
    svg
}

fn text(x: f64, y: f64, anchor: &str, text: &str) -> String {
    format!("<text x='{x:.1}' y='{y:.1}' text-anchor='{anchor}'>{}</text>", escape(text))
}

impl Point {
    fn of(step: &Step<'_>) -> Option<Point> {
        let p99_ms = spread(step.runs.iter().copied(), P99)?.median;
        let is_sustained = step.verdict == Verdict::Sustained;
        (p99_ms > 0.0).then_some(Point { rate: step.rate, p99_ms, is_sustained })
    }
}

impl Axis {
    /// The ticks are 1, 2, 5, 10, … and enclose the values.
    fn new(values: impl Iterator<Item = f64>, from: f64, to: f64) -> Axis {
        let (low, high) = values
            .fold((f64::MAX, 0.0_f64), |(low, high), value| (low.min(value), high.max(value)));
        let all = (-2..8).flat_map(|power| [1.0, 2.0, 5.0].map(|step| step * 10f64.powi(power)));
        let all: Vec<f64> = all.collect();
        let first = all.iter().rposition(|tick| *tick <= low).unwrap_or(0);
        let last = all.iter().position(|tick| *tick > high).unwrap_or(all.len());
        Axis { ticks: all.into_iter().take(last + 1).skip(first).collect(), from, to }
    }

    fn position(&self, value: f64) -> f64 {
        let (Some(low), Some(high)) = (self.ticks.first(), self.ticks.last()) else {
            return self.from;
        };
        self.from + (self.to - self.from) * (value / low).ln() / (high / low).ln()
    }
}
