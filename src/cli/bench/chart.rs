//! Line charts in SVG, for `report.html`. The colours are in `report.css`.
//!
//! The report of `tercet bench` is one file without scripts, so its charts are inline SVG. This file only builds their text.

use std::fmt::Write;

use tercet_ops::forms::show;

const WIDTH: f64 = 800.0;
const PLOT_HEIGHT: f64 = 230.0;
// The margins around the plot, in pixels.
const LEFT: f64 = 64.0;
const RIGHT: f64 = 34.0;
const TOP: f64 = 12.0;
const BOTTOM: f64 = 46.0;
/// The height of a mark's label, above the plot.
const MARK_HEIGHT: f64 = 17.0;
const TICKS_MAX: usize = 9;

#[derive(Clone, Copy)]
pub struct Point {
    pub x: f64,
    pub y: f64,
}

/// A text at a value of an axis.
#[derive(Clone)]
pub struct Label {
    pub value: f64,
    pub text: String,
}

/// An axis that shows the values from `from` to `to`.
pub struct Axis {
    title: &'static str,
    from: f64,
    to: f64,
    is_log: bool,
    ticks: Vec<Label>,
}

impl Axis {
    /// Latencies in nanoseconds, on a logarithmic scale that contains these values.
    pub fn latency(values: impl Iterator<Item = f64> + Clone) -> Self {
        let is_shown = |value: &f64| value.is_finite() && *value > 0.0;
        // Without values, the axis begins at one second. The factor 1.01 gives it a length even if all values are equal.
        let from = values.clone().filter(is_shown).fold(f64::MAX, f64::min).min(1e9);
        let to = values.filter(is_shown).fold(from * 1.01, f64::max);

        // The axis begins and ends at round values: 1, 2 or 5 times a power of ten.
        let steps = (0..13).flat_map(|power| [1.0, 2.0, 5.0].map(|step| step * 10_f64.powi(power)));
        let below = steps.clone().filter(|step| *step <= from).fold(1.0, f64::max);
        let above = steps.clone().find(|step| *step >= to).unwrap_or(to);

        let inside = steps.filter(|step| (below..=above).contains(step));
        let is_crowded = inside.clone().count() > TICKS_MAX;
        let is_power = |value: f64| value.log10().fract() == 0.0;
        let ticks = inside.filter(|step| !is_crowded || is_power(*step));
        let ticks = ticks.map(|value| Label { value, text: tick_time(value) });
        Self { title: "latency", from: below, to: above, is_log: true, ticks: ticks.collect() }
    }

    pub fn linear(title: &'static str, to: f64) -> Self {
        // A run without any acknowledgement has the rate zero.
        let to = if to > 0.0 { to } else { 1.0 };
        let mut step = 10_f64.powf((to / TICKS_MAX as f64).log10().floor());
        // The step grows to 2, 5 or 10 times its power of ten, until the ticks fit.
        for factor in [2.0, 2.5, 2.0] {
            if to / step > TICKS_MAX as f64 {
                step *= factor;
            }
        }
        // Adding 1e-9 keeps a rounding error from dropping the last tick.
        let ticks = (0..=(to / step + 1e-9) as u32).map(|n| f64::from(n) * step);
        let decimals = -step.log10().floor().min(0.0) as usize;
        let text = |value: f64| if step < 1.0 { format!("{value:.decimals$}") } else { show::count(value) };
        let ticks = ticks.map(|value| Label { value, text: text(value) }).collect();
        Self { title, from: 0.0, to, is_log: false, ticks }
    }

    /// Quantiles up to 99.999 %. The ticks for 90 %, 99 %, 99.9 % and so on are evenly spaced.
    pub fn quantiles() -> Self {
        let ticks = [0.0, 0.5, 0.9, 0.99, 0.999, 0.9999, 0.99999];
        let text = |quantile: f64| format!("{} %", (quantile * 1e7).round() / 1e5);
        let ticks = ticks.map(|quantile| Label { value: nines(quantile), text: text(quantile) });
        Self {
            title: "share of events that were at least this fast",
            from: 0.0,
            to: 5.0,
            is_log: false,
            ticks: ticks.to_vec(),
        }
    }

    /// The place of a value on the axis, from 0 at its start to 1 at its end.
    fn place(&self, value: f64) -> f64 {
        let place = if self.is_log {
            (value / self.from).ln() / (self.to / self.from).ln()
        } else {
            (value - self.from) / (self.to - self.from)
        };
        place.clamp(0.0, 1.0)
    }
}

/// The place of a quantile on the axis: 1 for 90 %, 2 for 99 %, and so on.
pub fn nines(quantile: f64) -> f64 {
    -(1.0 - quantile).log10()
}

fn tick_time(ns: f64) -> String {
    match ns {
        0.0..1e3 => format!("{ns} ns"),
        1e3..1e6 => format!("{} µs", ns / 1e3),
        1e6..1e9 => format!("{} ms", ns / 1e6),
        _ => format!("{} s", ns / 1e9),
    }
}

pub struct Line {
    pub name: String,
    /// The CSS class, which has the colour.
    pub class: &'static str,
    pub opacity: f64,
    /// The line is interrupted where y is not a number.
    pub points: Vec<Point>,
}

impl Line {
    pub fn new(name: impl Into<String>, class: &'static str, points: Vec<Point>) -> Self {
        Self { name: name.into(), class, opacity: 1.0, points }
    }
}

pub struct Chart {
    pub title: String,
    pub x: Axis,
    pub y: Axis,
    pub lines: Vec<Line>,
    /// Labelled vertical lines, for example at the time when the leader was killed.
    pub marks: Vec<Label>,
}

impl Chart {
    pub fn to_html(&self) -> String {
        let mut out = format!("<figure><figcaption>{}</figcaption><ul class=\"legend\">", self.title);
        let top = TOP + MARK_HEIGHT * self.marks.len() as f64;
        // Writing to a String cannot fail.
        let _ = self.write_legend(&mut out).and_then(|()| self.write_svg(&mut out, top));
        out
    }

    fn write_legend(&self, out: &mut String) -> std::fmt::Result {
        for line in &self.lines {
            let class = line.class;
            let opacity = line.opacity;
            write!(out, "<li><i class=\"{class}\" style=\"opacity:{opacity}\"></i>{}</li>", line.name)?;
        }
        out.write_str("</ul>")
    }

    fn write_svg(&self, out: &mut String, top: f64) -> std::fmt::Result {
        let right = WIDTH - RIGHT;
        let bottom = top + PLOT_HEIGHT;
        let x_px = |value| LEFT + self.x.place(value) * (right - LEFT);
        let y_px = |value| bottom - self.y.place(value) * PLOT_HEIGHT;
        let height = bottom + BOTTOM;
        let title = &self.title;
        write!(out, "<svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" aria-label=\"{title}\">")?;

        for Label { value, text } in &self.y.ticks {
            let y = y_px(*value);
            write!(out, "<path class=\"grid\" d=\"M{LEFT} {y:.1}H{right}\"/>")?;
            write!(out, "<text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{text}</text>", LEFT - 8.0, y + 4.0)?;
        }
        for Label { value, text } in &self.x.ticks {
            let x = x_px(*value);
            let y = bottom + 18.0;
            write!(out, "<path class=\"grid\" d=\"M{x:.1} {bottom}v5\"/>")?;
            write!(out, "<text x=\"{x:.1}\" y=\"{y}\" text-anchor=\"middle\">{text}</text>")?;
        }
        let middle = (LEFT + right) / 2.0;
        let below = bottom + 38.0;
        write!(out, "<text x=\"{middle}\" y=\"{below}\" text-anchor=\"middle\">{}</text>", self.x.title)?;

        for (Label { value, text }, row) in self.marks.iter().zip(1_u8..) {
            let x = x_px(*value);
            let y = MARK_HEIGHT * f64::from(row);
            write!(out, "<path class=\"mark\" d=\"M{x:.1} {}V{bottom}\"/>", y - 10.0)?;
            write!(out, "<text class=\"mark\" x=\"{:.1}\" y=\"{y}\">{text}</text>", x + 6.0)?;
        }
        for line in &self.lines {
            let path = path(line.points.iter().map(|point| Point { x: x_px(point.x), y: y_px(point.y) }));
            write!(
                out,
                "<path class=\"line {}\" style=\"opacity:{}\" d=\"{path}\"/>",
                line.class, line.opacity
            )?;
        }
        out.write_str("</svg></figure>\n")
    }
}

/// An SVG path. Points whose y is not a number interrupt it.
fn path(points: impl Iterator<Item = Point>) -> String {
    let mut path = String::new();
    // In SVG, `M` moves to a point without drawing, and `L` draws a line to it.
    let mut command = 'M';
    for Point { x, y } in points {
        if y.is_nan() {
            command = 'M';
            continue;
        }
        // Writing to a String cannot fail.
        let _ = write!(path, "{command}{x:.1} {y:.1}");
        command = 'L';
    }
    path
}

#[cfg(test)]
mod tests {
    use super::{Axis, Point, nines, path};

    fn texts(axis: &Axis) -> Vec<&str> {
        axis.ticks.iter().map(|tick| tick.text.as_str()).collect()
    }

    #[test]
    fn latency_axis_contains_all_values() {
        let axis = Axis::latency([1.3e6, f64::NAN, 0.0, 45e6].into_iter());
        assert_eq!(texts(&axis), ["1 ms", "2 ms", "5 ms", "10 ms", "20 ms", "50 ms"]);
        assert_eq!((axis.place(1e6), axis.place(50e6), axis.place(1e9)), (0.0, 1.0, 1.0));
        assert!(
            (axis.place(50e6_f64.sqrt() * 1e3) - 0.5).abs() < 1e-9,
            "the geometric mean is in the middle"
        );
        let wide = Axis::latency([800.0, 3e9].into_iter());
        assert_eq!(texts(&wide), ["1 µs", "10 µs", "100 µs", "1 ms", "10 ms", "100 ms", "1 s"]);
        assert!(Axis::latency(std::iter::empty()).place(1e9).is_finite());
    }

    #[test]
    fn linear_axis_has_round_ticks() {
        assert_eq!(texts(&Axis::linear("", 10.0)), ["0", "2", "4", "6", "8", "10"]);
        assert_eq!(
            texts(&Axis::linear("", 43_000.0)),
            ["0", "5,000", "10,000", "15,000", "20,000", "25,000", "30,000", "35,000", "40,000"]
        );
        assert_eq!(texts(&Axis::linear("", 1.0)), ["0.0", "0.2", "0.4", "0.6", "0.8", "1.0"]);
        assert_eq!(texts(&Axis::linear("", 0.0)), texts(&Axis::linear("", 1.0)));
    }

    #[test]
    fn each_nine_has_the_same_length() {
        let axis = Axis::quantiles();
        assert_eq!(texts(&axis), ["0 %", "50 %", "90 %", "99 %", "99.9 %", "99.99 %", "99.999 %"]);
        for (quantile, place) in [(0.0, 0.0), (0.9, 0.2), (0.99, 0.4), (0.99999, 1.0)] {
            assert!((axis.place(nines(quantile)) - place).abs() < 1e-9, "{quantile}");
        }
    }

    #[test]
    fn path_is_interrupted_where_there_is_no_value() {
        let points = [(0.0, 1.0), (1.0, 2.0), (2.0, f64::NAN), (3.0, 4.0)].map(|(x, y)| Point { x, y });
        assert_eq!(path(points.into_iter()), "M0.0 1.0L1.0 2.0M3.0 4.0");
    }
}
