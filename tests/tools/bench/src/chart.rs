//! An SVG chart with a panel per service: acquisitions per second over the number of contenders.

use std::collections::BTreeSet;
use std::fmt::Write;

use crate::results::Spread;

const LEFT: f64 = 50.0;
const PANEL: f64 = 210.0;
/// The width of a panel without the gap to the next panel.
const PLOT: f64 = 186.0;
const TOP: f64 = 66.0;
const BASE: f64 = 276.0;
const HEIGHT: f64 = 404.0;

/// A palette for colour-blind readers (Okabe and Ito).
const COLOURS: [&str; 4] = ["#000000", "#d55e00", "#0072b2", "#009e73"];

pub(crate) struct Panel {
    pub(crate) title: String,
    pub(crate) lines: Vec<Line>,
}

pub(crate) struct Line {
    pub(crate) name: String,
    /// Sorted by the number of contenders.
    pub(crate) points: Vec<(usize, Spread)>,
}

/// Draws the panels with a common linear axis from zero to at least `ceiling`.
pub(crate) fn svg(title: &str, ceiling: f64, panels: &[Panel]) -> Result<String, std::fmt::Error> {
    let points = || panels.iter().flat_map(|panel| &panel.lines).flat_map(|line| &line.points);
    let sizes: BTreeSet<usize> = points().map(|point| point.0).collect();
    let highest = points().map(|point| point.1.max).fold(ceiling, f64::max);
    let mut steps = (0..9).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_usize.pow(power)));
    let step = steps.find(|step| *step as f64 * 6.0 >= highest).unwrap_or(1);
    let top = (highest.ceil() as usize).next_multiple_of(step);
    let y = |value: f64| BASE - (BASE - TOP) * value / top as f64;

    let width = LEFT + PANEL * panels.len() as f64;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {HEIGHT}\" font-family=\"sans-serif\" font-size=\"13\">\n\
         <rect width=\"{width}\" height=\"{HEIGHT}\" fill=\"#ffffff\"/>\n\
         <text x=\"{LEFT}\" y=\"24\" font-size=\"15\">{title}</text>\n"
    );
    for tick in (0..=top).step_by(step) {
        svg += &text(LEFT - 8.0, y(tick as f64) + 4.0, "end", tick);
    }

    for (index, panel) in panels.iter().enumerate() {
        let left = LEFT + PANEL * index as f64;
        let x = |size| left + PLOT * (sizes.range(..size).count() as f64 + 0.5) / sizes.len() as f64;
        svg += &text(left + PLOT / 2.0, TOP - 12.0, "middle", &panel.title);
        svg += &text(left + PLOT / 2.0, BASE + 36.0, "middle", "contenders");

        for tick in (0..=top).step_by(step) {
            writeln!(svg, "<path d=\"M{left} {:.1}h{PLOT}\" stroke=\"#dddddd\"/>", y(tick as f64))?;
        }
        for &size in &sizes {
            svg += &text(x(size), BASE + 18.0, "middle", size);
        }

        for (index, (line, colour)) in panel.lines.iter().zip(COLOURS.iter().cycle()).enumerate() {
            let mut corners = String::new();
            for &(size, Spread { median, min, max }) in &line.points {
                let at = x(size);
                let up = y(median);
                write!(corners, "{at:.1},{up:.1} ")?;
                writeln!(svg, "<path d=\"M{at:.1} {:.1}V{:.1}\" stroke=\"{colour}\"/>", y(min), y(max))?;
                writeln!(svg, "<circle cx=\"{at:.1}\" cy=\"{up:.1}\" r=\"3\" fill=\"{colour}\"/>")?;
            }

            let style = format!("stroke=\"{colour}\" stroke-width=\"2\"");
            let row = BASE + 58.0 + 18.0 * index as f64;
            writeln!(svg, "<polyline points=\"{corners}\" fill=\"none\" {style}/>")?;
            writeln!(svg, "<path d=\"M{left} {row}h18\" {style}/>")?;
            svg += &text(left + 24.0, row + 4.0, "start", &line.name);
        }
    }

    Ok(svg + "</svg>\n")
}

fn text(x: f64, y: f64, anchor: &str, text: impl std::fmt::Display) -> String {
    format!("<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{text}</text>\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heights_are_proportional_to_the_values() {
        let point = |size, value| (size, Spread { median: value, min: value, max: value });
        let lines =
            vec![Line { name: "ours".into(), points: vec![point(2, 0.0), point(8, 100.0), point(9, 180.0)] }];
        let svg = svg("title", 1.0, &[Panel { title: "etcd".into(), lines }]).unwrap();
        for height in [BASE, BASE.midpoint(TOP)] {
            assert!(svg.contains(&format!("cy=\"{height:.1}\"")), "{svg}");
        }
    }
}
