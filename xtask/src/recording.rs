//! `recording`: runs the demo, and saves an animated SVG of it and screenshots of the dashboard.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::{build, packages};

/// Output files, relative to the workspace root.
const SVG_FILE: &str = "docs/demo.svg";
const SCREENSHOTS_DIR: &str = "docs";
/// Visible lines of the terminal.
const ROWS: usize = 30;
/// Longer lines are cut.
const COLUMNS: usize = 112;
/// This and the following sizes are in pixels, for the 12 px font of the style sheet.
const CHARACTER_WIDTH: f64 = 7.23;
const LINE_HEIGHT: f64 = 17.0;
const MARGIN: f64 = 16.0;
/// Seconds that each step stays on screen: longer than in reality, so that it can be read.
const STEP_SECONDS: f64 = 3.0;

pub(crate) fn run() -> Result<()> {
    packages::require_root("recording")?;
    packages::install(packages::PLAYGROUND);
    packages::install(packages::RECORDING);
    let programs = build::programs()?;
    let screenshots = build::root().join(SCREENSHOTS_DIR);
    build::run(Command::new(programs.join("demo")).arg("--screenshots").arg(screenshots))?;
    let mut demo = Command::new(programs.join("demo"))
        .stdout(Stdio::piped())
        .spawn()
        .context("failed to start the demo")?;
    let stdout = demo.stdout.take().context("the demo has no stdout")?;
    let mut lines = vec!["$ cargo xtask demo".to_owned()];
    for line in BufReader::new(stdout).lines() {
        let line = line.context("failed to read the demo's output")?;
        println!("{line}");
        lines.push(line);
    }
    let status = demo.wait()?;
    ensure!(status.success(), "the demo failed: {status}");
    let path = build::root().join(SVG_FILE);
    std::fs::write(&path, render(&lines))
        .with_context(|| format!("failed to write {}", path.display()))?;
    println!("\nWritten to {SVG_FILE} and {SCREENSHOTS_DIR}/dashboard*.png.");
    Ok(())
}

/// Renders lines as a terminal that scrolls step by step. Each step of the demo starts with a line
/// such as `[  0.1 s] TITLE`.
///
/// If the browser is set to reduce motion, the image shows only the last screen.
fn render(lines: &[String]) -> String {
    let step_starts: Vec<usize> =
        (0..lines.len()).filter(|&row| row == 0 || lines[row].starts_with('[')).collect();
    let scroll_offset = |row_count: usize| row_count.saturating_sub(ROWS) as f64 * LINE_HEIGHT;
    let mut keyframes = String::new();
    let mut groups = String::new();
    for (step, &start) in step_starts.iter().enumerate() {
        let end = step_starts.get(step + 1).copied().unwrap_or(lines.len());
        let offset = scroll_offset(end);
        let percent = step as f64 * 100.0 / step_starts.len() as f64;
        keyframes += &format!("{percent:.2}%{{transform:translateY(-{offset}px)}}");
        let delay = step as f64 * STEP_SECONDS;
        let rows: String = (start..end).map(|row| render_line(row, &lines[row])).collect();
        groups += &format!("<g style=\"animation-delay:{delay}s\">\n{rows}</g>\n");
    }
    let final_offset = scroll_offset(lines.len());
    let total_seconds = step_starts.len() as f64 * STEP_SECONDS;
    let screen_width = COLUMNS as f64 * CHARACTER_WIDTH;
    let screen_height = ROWS as f64 * LINE_HEIGHT;
    let width = screen_width + 2.0 * MARGIN;
    let height = screen_height + 2.0 * MARGIN;
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" role="img" aria-label="Recording of cargo xtask demo">
<style>
text{{font:12px ui-monospace,SFMono-Regular,Menlo,Consolas,monospace;white-space:pre;fill:#c9d1d9}}
.title{{fill:#7ee787;font-weight:bold}}.command{{fill:#79c0ff}}
#screen{{transform:translateY(-{final_offset}px);animation:scroll {total_seconds}s step-end forwards}}
#screen g{{animation:show .3s both}}
@keyframes show{{from{{opacity:0}}to{{opacity:1}}}}
@keyframes scroll{{{keyframes}100%{{transform:translateY(-{final_offset}px)}}}}
@media (prefers-reduced-motion:reduce){{#screen,#screen g{{animation:none}}}}
</style>
<rect width="100%" height="100%" rx="8" fill="#0d1117"/>
<svg x="{MARGIN}" y="{MARGIN}" width="{screen_width}" height="{screen_height}"><g id="screen">
{groups}</g></svg>
</svg>
"##
    )
}

fn render_line(row: usize, line: &str) -> String {
    let y = (row + 1) as f64 * LINE_HEIGHT;
    let visible: String = line.chars().take(COLUMNS).collect();
    format!("<text y=\"{y}\" class=\"{}\">{}</text>\n", css_class(line), escape(&visible))
}

fn css_class(line: &str) -> &'static str {
    match line.trim_start().chars().next() {
        Some('[') => "title",
        Some('$') => "command",
        _ => "output",
    }
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_escaped_cut_styled_and_grouped_by_step() {
        let long = format!("<b> & {}", "x".repeat(200));
        let svg = render(&["$ demo".to_owned(), "[  0.1 s] first".to_owned(), long]);
        assert!(svg.contains(r#"class="command">$ demo</text>"#));
        assert!(svg.contains("&lt;b&gt; &amp; xxx"));
        assert!(!svg.contains(&"x".repeat(COLUMNS)));
        assert_eq!(svg.matches("<g style=").count(), 2, "one group per step");
    }
}
