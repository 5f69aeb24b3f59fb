//! Bar charts of ratios, and line charts, as SVG, written by hand.
//!
//! One bar a row from 0 to the ratio, a whisker from quartile to quartile, a tick for the floor or
//! the target where there is one, and a line at 1 (the peer). Sizes are pixels.

use std::fmt::Write as _;

/// One bar.
#[derive(Debug)]
pub(crate) struct Bar {
    pub(crate) label: String,
    pub(crate) value: f64,
    pub(crate) quartiles: Option<(f64, f64)>,
    /// A second value of the same scale, drawn as a tick.
    pub(crate) tick: Option<f64>,
}

const ROW: f64 = 22.0;
const LEFT: f64 = 190.0;
const WIDTH: f64 = 420.0;
const TOP: f64 = 46.0;

/// Renders the chart as SVG. `better` labels the favorable direction.
pub(crate) fn svg(title: &str, better: &str, bars: &[Bar]) -> String {
    let top_of = |bar: &Bar| bar.quartiles.map_or(bar.value, |(_, high)| high.max(bar.value));
    let largest = bars.iter().map(top_of).fold(1.0, f64::max);
    let x = |value: f64| LEFT + value / (largest * 1.05) * WIDTH;
    let height = TOP + ROW * bars.len() as f64 + 30.0;
    let width = LEFT + WIDTH + 70.0;
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#ffffff\"/>\n\
         <text x=\"10\" y=\"20\" font-size=\"15\">{}</text>\n\
         <text x=\"10\" y=\"37\" fill=\"#666666\">1 = the peer; {}</text>\n",
        escaped(title),
        escaped(better)
    );
    // Writing to a String cannot fail.
    for (row, bar) in bars.iter().enumerate() {
        let y = TOP + ROW * row as f64;
        let middle = y + ROW / 2.0;
        let _ = writeln!(
            out,
            "<text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">{}</text>\n\
             <rect x=\"{LEFT}\" y=\"{:.1}\" width=\"{:.1}\" height=\"{:.1}\" fill=\"#cc7722\"/>",
            LEFT - 8.0,
            middle + 4.0,
            escaped(&bar.label),
            y + 4.0,
            x(bar.value) - LEFT,
            ROW - 8.0,
        );
        let mut end = x(bar.value);
        if let Some((low, high)) = bar.quartiles {
            end = end.max(x(high));
            let _ = writeln!(
                out,
                "<line x1=\"{:.1}\" x2=\"{:.1}\" y1=\"{middle:.1}\" y2=\"{middle:.1}\" stroke=\"#333333\"/>",
                x(low),
                x(high)
            );
        }
        if let Some(tick) = bar.tick {
            let _ = writeln!(
                out,
                "<line x1=\"{0:.1}\" x2=\"{0:.1}\" y1=\"{1:.1}\" y2=\"{2:.1}\" stroke=\"#1f5f99\" stroke-width=\"2\"/>",
                x(tick),
                y + 2.0,
                y + ROW - 2.0
            );
        }
        let _ = writeln!(
            out,
            "<text x=\"{:.1}\" y=\"{:.1}\">{:.2}</text>",
            end + 5.0,
            middle + 4.0,
            bar.value
        );
    }
    let bottom = TOP + ROW * bars.len() as f64;
    let _ = writeln!(
        out,
        "<line x1=\"{0:.1}\" x2=\"{0:.1}\" y1=\"{TOP}\" y2=\"{bottom:.1}\" stroke=\"#999999\" stroke-dasharray=\"4 3\"/>\n</svg>",
        x(1.0)
    );
    out
}

/// A line chart, with one line of points for each name in the legend.
#[derive(Debug)]
pub(crate) struct Panel {
    pub(crate) title: String,
    /// The text after each number of the horizontal axis.
    pub(crate) x_unit: &'static str,
    pub(crate) lines: Vec<Vec<(f64, f64)>>,
}

const PANEL: (f64, f64) = (420.0, 240.0);
const MARGIN: f64 = 50.0;
const COLOURS: [&str; 3] = ["#cc7722", "#b3261e", "#1f5f99"];

/// Renders panels in two columns, with logarithmic axes. Two successive lines share a colour.
pub(crate) fn lines_svg(legend: &[String], panels: &[Panel]) -> String {
    let width = 2.0 * PANEL.0;
    let height = TOP + PANEL.1 * panels.len().div_ceil(2) as f64;
    let mut out = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' \
         font-family='sans-serif' font-size='12'>\n<rect width='100%' height='100%' fill='#ffffff'/>\n"
    );

    for (at, name) in legend.iter().enumerate() {
        let x = MARGIN + 250.0 * (at / 2) as f64;
        let y = 15 + 17 * (at % 2);
        let _ = writeln!(
            out,
            "<path d='M{x} {y}h30' {}/><text x='{x}' dx='36' y='{y}' dy='4'>{}</text>",
            stroke(at),
            escaped(name)
        );
    }
    for (at, panel) in panels.iter().enumerate() {
        let x = PANEL.0 * (at % 2) as f64;
        let y = TOP + PANEL.1 * (at / 2) as f64;
        let _ = writeln!(out, "<g transform='translate({x} {y})'>\n{}</g>", panel_svg(panel));
    }
    out + "</svg>\n"
}

fn stroke(line: usize) -> String {
    let colour = COLOURS[line / 2 % COLOURS.len()];
    format!("fill='none' stroke='{colour}' stroke-width='2' stroke-dasharray='{}'", 4 * (line % 2))
}

/// The round values from 1 upwards in the range of a logarithmic axis.
fn ticks((low, high): (f64, f64)) -> impl Iterator<Item = f64> {
    let steps: &[f64] = if high > 100.0 * low {
        &[1.0]
    } else if high > 5.0 * low {
        &[1.0, 2.0, 5.0]
    } else {
        &[1.0, 1.5, 2.0, 3.0, 5.0, 7.0]
    };
    let all = (0..9).flat_map(move |power| steps.iter().map(move |step| step * 10f64.powi(power)));
    all.filter(move |value| (low..=high).contains(value))
}

fn panel_svg(panel: &Panel) -> String {
    let range = |of: fn(&(f64, f64)) -> f64| {
        let values = panel.lines.iter().flatten().map(of);
        values.fold((f64::MAX, 0.0), |(low, high), it| (it.min(low), it.max(high)))
    };
    let xs = range(|point| point.0);
    let ys = range(|point| point.1);
    // A narrow range would have no tick.
    let xs = (xs.0, xs.1.max(2.0 * xs.0));
    let ys = (ys.0.min(ys.1 / 2.5), ys.1);
    let at = |(low, high): (f64, f64), value: f64| (value / low).log(high / low);
    let x = |value| MARGIN + at(xs, value) * (PANEL.0 - 2.0 * MARGIN);
    let y = |value| PANEL.1 - MARGIN - at(ys, value) * (PANEL.1 - MARGIN - 30.0);

    let mut out = format!("<text x='{MARGIN}' y='16'>{}</text>\n", escaped(&panel.title));
    for up in ticks(ys) {
        let _ = writeln!(
            out,
            "<path d='M{MARGIN} {0:.1}H{1:.1}' stroke='#dddddd'/>\
             <text x='45' y='{0:.1}' dy='4' text-anchor='end'>{up}</text>",
            y(up),
            x(xs.1),
        );
    }
    let x_unit = panel.x_unit;
    for across in ticks(xs) {
        let _ = writeln!(
            out,
            "<text x='{:.1}' y='{:.1}' dy='18' text-anchor='middle'>{across}{x_unit}</text>",
            x(across),
            y(ys.0)
        );
    }

    // The first line is drawn last, on top of the others.
    for (line, points) in panel.lines.iter().enumerate().rev() {
        let points =
            Vec::from_iter(points.iter().map(|it| format!("{:.1},{:.1}", x(it.0), y(it.1))));
        let _ = writeln!(out, "<polyline points='{}' {}/>", points.join(" "), stroke(line));
    }
    out
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bar_is_drawn_and_text_is_escaped() {
        let bar = |label: &str, value| Bar {
            label: label.into(),
            value,
            quartiles: Some((value * 0.9, value * 1.1)),
            tick: Some(0.5),
        };
        let text = svg("a < b", "lower is better", &[bar("GET", 0.7), bar("A & B", 1.3)]);
        assert!(text.starts_with("<svg ") && text.trim_end().ends_with("</svg>"));
        assert_eq!(text.matches("fill=\"#cc7722\"").count(), 2);
        assert!(text.contains("a &lt; b") && text.contains("A &amp; B"));
    }
}
