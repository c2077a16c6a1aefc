//! Renders Ledger's throughput relative to etcd as an SVG bar chart.
//!
//! The background is transparent and all colors are mid-tones, so one file works on light and dark pages.

use crate::table::{Row, thousands};

const WIDTH: usize = 860;
const BARS_LEFT: f64 = 260.0;
const BARS_WIDTH: f64 = 400.0;
const BARS_TOP: usize = 64;
const ROW_HEIGHT: usize = 26;
const GRAY: &str = "#78818c";
const AHEAD: &str = "#2f81f7";
const BEHIND: &str = "#db6d28";

/// The chart of all rows that have a ratio to etcd, with a caption below it.
pub fn render(rows: &[Row<'_>], caption: &str) -> String {
    let compared = rows.iter().filter(|row| !row.compares_cpu());
    let bars: Vec<(&Row<'_>, f64)> = compared.filter_map(|row| Some((row, row.ratio()?))).collect();
    let extents = bars.iter().map(|(row, ratio)| ratio.max(row.target.unwrap_or(0.0)));
    let scale = BARS_WIDTH / extents.fold(1.0, f64::max);
    let bottom = BARS_TOP + bars.len() * ROW_HEIGHT;
    let (height, parity) = (bottom + 32, BARS_LEFT + scale);
    let body = bars.iter().enumerate();
    let body: String = body
        .map(|(at, (row, ratio))| bar(row, *ratio, scale, BARS_TOP + at * ROW_HEIGHT))
        .collect();
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img" font-family="sans-serif" font-size="13" fill="{GRAY}">
<title>Throughput of Ledger relative to etcd</title>
<text x="8" y="22" font-size="16" font-weight="bold">Throughput of Ledger relative to etcd</text>
<text x="{parity:.1}" y="50" text-anchor="middle">etcd = 1x</text>
<text x="{right}" y="22" text-anchor="end">▲ required</text>
<text x="{right}" y="50" text-anchor="end">ops/s, Ledger / etcd</text>
{body}<path d="M{parity:.1} 56V{bottom}" stroke="{GRAY}" stroke-width="1.5" stroke-dasharray="4 3"/>
<text x="8" y="{caption_y}" font-size="12">{caption}</text>
</svg>
"#,
        right = WIDTH - 8,
        caption_y = bottom + 22,
        caption = escape(caption),
    )
}

/// Renders one row of the chart with its upper edge at `top`. `scale` is the bar length for a ratio of 1.
fn bar(row: &Row<'_>, ratio: f64, scale: f64, top: usize) -> String {
    let color = if ratio >= 1.0 { AHEAD } else { BEHIND };
    let rates = [row.measured, row.baseline].into_iter().flatten();
    let rates: Vec<String> = rates.map(|run| thousands(run.rate())).collect();
    let marker = row.target.map_or(String::new(), |target| {
        format!("<path d=\"M{:.1} {}l4 7h-8z\"/>\n", BARS_LEFT + target * scale, top + 16)
    });
    format!(
        r#"<text x="{label_x}" y="{baseline}" text-anchor="end">{label}</text>
<rect x="{BARS_LEFT}" y="{top}" width="{width:.1}" height="16" rx="2" fill="{color}"/>
<text x="{ratio_x:.1}" y="{baseline}" font-weight="bold" fill="{color}">{ratio:.2}x</text>
<text x="{right}" y="{baseline}" text-anchor="end">{rates}</text>
{marker}"#,
        label_x = BARS_LEFT - 10.0,
        baseline = top + 13,
        label = escape(row.load.label),
        width = ratio * scale,
        // Place the label right of the dashed line, which would otherwise cross the text of a short bar.
        ratio_x = BARS_LEFT + ratio.max(1.0) * scale + 6.0,
        right = WIDTH - 8,
        rates = rates.join(" / "),
    )
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::load::find;
    use crate::table::rows;
    use crate::table::tests::second;

    #[test]
    fn bars_are_proportional_and_include_losses() {
        let loads = ["read", "txn", "vaults-4096"].map(|name| find(name).unwrap());
        let mut results = BTreeMap::new();
        for (load, rate) in loads.iter().zip([4_000, 500, 100]) {
            results.extend([(load.run, second(rate, 1)), (load.baseline(), second(1_000, 1))]);
        }
        let svg = render(&rows(&loads, &results, true), "A & <B>");
        let bars: Vec<&str> = svg.lines().filter(|line| line.starts_with("<rect")).collect();
        assert_eq!(bars.len(), 2, "ratios of CPU time are not throughput");
        assert!(bars[0].contains(r#"width="400.0""#) && bars[0].contains(AHEAD), "{svg}");
        assert!(bars[1].contains(r#"width="50.0""#) && bars[1].contains(BEHIND), "{svg}");
        assert!(svg.contains("A &amp; &lt;B>"));
    }
}
