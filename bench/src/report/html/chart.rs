//! SVG line charts with axes, a legend and tooltips. They need no script.

use std::fmt::Write as _;

use super::escape;
use crate::report::format_number;

const WIDTH: f64 = 860.0;
const HEIGHT: f64 = 280.0;
const LEFT: f64 = 70.0;
const RIGHT: f64 = 15.0;
const TOP: f64 = 12.0;
const BOTTOM: f64 = 34.0;
/// Number of colour classes in the stylesheet.
pub(crate) const COLOURS: usize = 8;

/// A data series. Missing values break the line.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) name: String,
    /// Index of the colour class.
    pub(crate) colour: usize,
    pub(crate) is_dashed: bool,
    pub(crate) points: Vec<(f64, Option<f64>)>,
}

/// Axis configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Axes {
    pub(crate) x: XAxis,
    pub(crate) unit: &'static str,
    /// Whether the y axis is logarithmic.
    pub(crate) is_logarithmic: bool,
}

/// The quantity on the x axis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum XAxis {
    Seconds,
    /// Percentiles, with equal width for each additional nine.
    Percentiles,
}

/// Renders a chart, or an empty string if there are no points.
pub(crate) fn chart(title: &str, axes: Axes, lines: &[Line]) -> String {
    let points = || lines.iter().flat_map(|line| &line.points);
    let shown = |value: f64| value.is_finite() && (value > 0.0 || !axes.is_logarithmic);
    let values = || points().filter_map(|point| point.1).filter(|value| shown(*value));
    let highest = values().fold(f64::NEG_INFINITY, f64::max);
    if !highest.is_finite() {
        return String::new();
    }
    let right = points().map(|point| axes.x.position(point.0)).fold(0.0, f64::max).max(1e-9);
    let ticks = match axes.is_logarithmic {
        true => decades(values().fold(f64::INFINITY, f64::min), highest),
        false => steps(highest),
    };
    let scale = |value: f64| if axes.is_logarithmic { value.log10() } else { value };
    let bottom = ticks.first().map_or(0.0, |tick| scale(*tick));
    let top = ticks.last().map_or(1.0, |tick| scale(*tick));
    let x = |at: f64| LEFT + axes.x.position(at) / right * (WIDTH - LEFT - RIGHT);
    let y = |value: f64| {
        let share = (scale(value) - bottom) / (top - bottom).max(1e-9);
        HEIGHT - BOTTOM - share * (HEIGHT - TOP - BOTTOM)
    };
    let mut svg = String::new();
    // Writing to a string cannot fail.
    let _ = write!(svg, "<figure><figcaption>{}</figcaption>", escape(title));
    let _ = write!(svg, "<svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\">");
    for tick in &ticks {
        let (at, text) = (y(*tick), format_number(*tick));
        let text = if text.contains('.') {
            text.trim_end_matches('0').trim_end_matches('.')
        } else {
            &text
        };
        let _ = write!(
            svg,
            "<path class=\"grid\" d=\"M{LEFT} {at:.1}H{:.1}\"/><text x=\"{:.1}\" y=\"{:.1}\" class=\"up\">{text}</text>",
            WIDTH - RIGHT,
            LEFT - 6.0,
            at + 4.0,
        );
    }
    for (at, text) in axes.x.ticks(right) {
        let _ = write!(
            svg,
            "<text x=\"{:.1}\" y=\"{:.1}\" class=\"across\">{text}</text>",
            x(at),
            HEIGHT - BOTTOM + 16.0
        );
    }
    let _ = write!(
        svg,
        "<text x=\"{:.1}\" y=\"{:.1}\" class=\"up\">{}</text>",
        LEFT - 6.0,
        HEIGHT - 4.0,
        axes.unit
    );
    for line in lines {
        let (colour, dashed) = (line.colour % COLOURS, if line.is_dashed { " dashed" } else { "" });
        let mut path = String::new();
        let mut dots = String::new();
        let mut is_drawn = false;
        for (at, value) in &line.points {
            let Some(value) = value.filter(|value| shown(*value)) else {
                is_drawn = false;
                continue;
            };
            let (px, py) = (x(*at), y(value));
            let _ = write!(path, "{}{px:.1} {py:.1}", if is_drawn { 'L' } else { 'M' });
            is_drawn = true;
            let _ = write!(
                dots,
                "<circle cx=\"{px:.1}\" cy=\"{py:.1}\" r=\"4\"><title>{}: {} {} at {}</title></circle>",
                escape(&line.name),
                format_number(value),
                axes.unit,
                axes.x.label(*at),
            );
        }
        let _ = write!(svg, "<g class=\"c{colour}{dashed}\"><path d=\"{path}\"/>{dots}</g>");
    }
    svg.push_str("</svg><p>");
    for line in lines {
        let (colour, dashed) = (line.colour % COLOURS, if line.is_dashed { " dashed" } else { "" });
        let _ = write!(svg, "<span class=\"c{colour}{dashed}\">{}</span> ", escape(&line.name));
    }
    svg.push_str("</p></figure>");
    svg
}

impl XAxis {
    /// The unscaled x coordinate.
    fn position(self, at: f64) -> f64 {
        match self {
            XAxis::Seconds => at,
            XAxis::Percentiles => -(1.0 - at / 100.0).max(1e-6).log10(),
        }
    }

    fn ticks(self, right: f64) -> Vec<(f64, String)> {
        match self {
            XAxis::Seconds => steps(right)
                .into_iter()
                .filter(|tick| *tick <= right)
                .map(|tick| (tick, self.label(tick)))
                .collect(),
            XAxis::Percentiles => [0.0, 50.0, 90.0, 99.0, 99.9, 99.99, 99.999]
                .into_iter()
                .filter(|percent| self.position(*percent) <= right + 1e-9)
                .map(|percent| (percent, self.label(percent)))
                .collect(),
        }
    }

    fn label(self, at: f64) -> String {
        match self {
            XAxis::Seconds => format!("{} s", (at * 1000.0).round() / 1000.0),
            XAxis::Percentiles => format!("{at} %"),
        }
    }
}

/// Round numbers from 0 to `highest` or just above.
fn steps(highest: f64) -> Vec<f64> {
    let rough = highest.max(1e-9) / 5.0;
    let power = 10f64.powf(rough.log10().floor());
    let step = [1.0, 2.0, 5.0, 10.0].into_iter().map(|n| n * power).find(|step| *step >= rough);
    let step = step.unwrap_or(10.0 * power);
    let mut ticks = vec![0.0];
    while let Some(last) = ticks.last().copied().filter(|last| *last < highest && ticks.len() < 8) {
        ticks.push(last + step);
    }
    ticks
}

/// Powers of ten around the values.
fn decades(lowest: f64, highest: f64) -> Vec<f64> {
    let mut tick = 10f64.powf(lowest.log10().floor());
    let mut ticks = vec![tick];
    while tick < highest && ticks.len() < 16 {
        tick *= 10.0;
        ticks.push(tick);
    }
    ticks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(points: &[(f64, Option<f64>)]) -> Line {
        let name = "a <b> & \"c\"".to_owned();
        Line { name, colour: 9, is_dashed: false, points: points.to_vec() }
    }

    #[test]
    fn axes_have_round_numbers() {
        assert_eq!(steps(9.0), [0.0, 2.0, 4.0, 6.0, 8.0, 10.0]);
        assert_eq!(steps(1_000.0), [0.0, 200.0, 400.0, 600.0, 800.0, 1_000.0]);
        assert_eq!(decades(3.0, 250.0), [1.0, 10.0, 100.0, 1_000.0]);
        let words = |right| -> Vec<String> {
            XAxis::Percentiles.ticks(right).into_iter().map(|tick| tick.1).collect()
        };
        assert_eq!(words(2.0), ["0 %", "50 %", "90 %", "99 %"]);
    }

    #[test]
    fn gaps_break_lines_and_names_are_escaped() {
        let axes = Axes { x: XAxis::Seconds, unit: "ms", is_logarithmic: true };
        let points = [(0.0, Some(10.0)), (1.0, None), (2.0, Some(100.0)), (3.0, Some(10.0))];
        let svg = chart("<t>", axes, &[line(&points)]);
        assert!(svg.contains("<path d=\"M70.0 246.0M586.7 12.0L845.0 246.0\"/>"), "{svg}");
        assert!(svg.contains("a &lt;b&gt; &amp; &quot;c&quot;: 100 ms at 2 s"), "{svg}");
        assert!(svg.contains("&lt;t&gt;") && !svg.contains("<b>") && svg.contains("class=\"c1\""));
        assert_eq!(chart("t", axes, &[line(&[(0.0, None), (1.0, Some(0.0))])]), "");
        assert_eq!(chart("t", axes, &[]), "");
    }
}
