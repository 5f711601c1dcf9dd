//! The layout of `ringhold top`: health and totals, then nodes, moves and hot keys.

#[cfg(test)]
mod tests;

use ratatui::buffer::Buffer;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::Rect;
use ratatui::style::{Color, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::Widget;
use ringhold_client::bodies::{
    Cluster, ClusterNode, Figures, HotKeys, Operation, Operations, Overview, Verbatim, variant_name,
};

use crate::format::{bytes, count, escaped, micros, percent};
use crate::key::line_of_base64;
use crate::node_table::has_left;
use crate::operation::{bytes_moved, title};
use crate::status::{memory_totals, request_totals};

/// The width that the layout is designed for. Extra columns go to names and keys.
const WIDTH: usize = 80;
/// The width of a node's name at that width.
const NAME_WIDTH: usize = 14;
/// The sort orders of the nodes: a label, and the figure to sort by, highest first.
const ORDERS: [(&str, SortKey); 4] = [
    ("name", |_| None),
    ("requests", |it| it.requests_per_s),
    ("p99", |it| it.p99_us),
    ("memory", |it| it.memory_used_bytes.map(|bytes| bytes as f64)),
];
/// The most operations shown.
const MOVES_MAX: usize = 3;
/// The lines kept for the hot keys and their heading when the nodes do not fit.
const HOT_LINES_MIN: usize = 5;
/// The width of a progress bar.
const BAR_WIDTH: u64 = 10;

type NodeFigures = Figures<Option<f64>, Option<u64>>;
type SortKey = fn(&NodeFigures) -> Option<f64>;

/// The latest responses, and the part of them that the user has chosen to see.
#[derive(Debug)]
pub(super) struct Screen {
    pub(super) overview: Overview,
    pub(super) data: Resources,
    /// The reason why the data is stale, if it is.
    pub(super) error: Option<String>,
    order_idx: usize,
    first_node: usize,
    /// The number of nodes that fitted at the last draw.
    page_len: usize,
}

/// The responses other than the overview. Each is `None` while it is unavailable.
#[derive(Debug, Default, serde::Serialize)]
pub(super) struct Resources {
    pub(super) cluster: Option<Verbatim<Cluster>>,
    pub(super) hotkeys: Option<Verbatim<HotKeys>>,
    pub(super) operations: Option<Verbatim<Operations>>,
}

/// One row of the table of nodes.
struct Node {
    name: String,
    state: String,
    is_failing: bool,
    primaries: Option<usize>,
    figures: NodeFigures,
}

impl Screen {
    pub(super) fn new(overview: Overview, data: Resources) -> Self {
        Self { overview, data, error: None, order_idx: 0, first_node: 0, page_len: 1 }
    }

    /// Scrolls or sorts the nodes.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other keys do nothing")]
    pub(super) fn press(&mut self, key: KeyCode) {
        self.first_node = match key {
            KeyCode::Up | KeyCode::Char('k') => self.first_node.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => self.first_node.saturating_add(1),
            KeyCode::PageUp => self.first_node.saturating_sub(self.page_len),
            KeyCode::PageDown => self.first_node.saturating_add(self.page_len),
            KeyCode::Home => 0,
            KeyCode::End => usize::MAX,
            KeyCode::Char('s') => {
                self.order_idx = (self.order_idx + 1) % ORDERS.len();
                0
            }
            _ => self.first_node,
        };
    }

    /// Returns everything as plain text.
    pub(super) fn snapshot(&self) -> String {
        let parts = [
            self.header(WIDTH),
            self.node_table(usize::MAX),
            self.moves(),
            self.hot_keys(usize::MAX),
        ];
        parts.iter().flatten().map(|line| format!("{}\n", line.to_string().trim_end())).collect()
    }

    /// Fills `buffer`, which may have any size.
    pub(super) fn draw(&mut self, buffer: &mut Buffer) {
        let area = buffer.area;
        let (width, height) = (usize::from(area.width), usize::from(area.height).saturating_sub(1));
        let (mut lines, moves, hot_keys) = (self.header(width), self.moves(), self.hot_keys(width));
        let mut nodes = self.node_table(width).into_iter();
        lines.extend(nodes.next());
        let (total, taken) =
            (nodes.len(), lines.len() + moves.len() + hot_keys.len().min(HOT_LINES_MIN));
        self.page_len = height.saturating_sub(taken).max(1).min(total);
        self.first_node = self.first_node.min(total - self.page_len);
        lines.extend(nodes.skip(self.first_node).take(self.page_len).chain(moves).chain(hot_keys));
        lines.resize(height, Line::default());
        lines.push(self.footer(total));
        for (line, y) in lines.iter().zip(area.top()..area.bottom()) {
            line.render(Rect { y, height: 1, ..area }, buffer);
        }
    }

    fn header(&self, width: usize) -> Vec<Line<'static>> {
        let Overview { health, total, .. } = &self.overview;
        let (status, message) = match &self.error {
            Some(error) => ("stale".to_owned(), format!("Retrying: {}", escaped(error))),
            None => {
                let remedy = health.remedy.as_deref().unwrap_or_default();
                (variant_name(health.status), escaped(&format!("{} {remedy}", health.summary)))
            }
        };
        let color = match status.as_str() {
            "ok" => Color::Green,
            "warning" => Color::Yellow,
            _ => Color::Red,
        };
        let mut lines = vec![Line::from(status.to_uppercase().fg(color).bold())];
        for word in message.split_whitespace() {
            let spaced = Span::from(format!(" {word}"));
            match lines.last_mut().filter(|line| line.width() + spaced.width() <= width) {
                Some(line) => line.push_span(spaced),
                None => lines.push(word.to_owned().into()),
            }
        }
        lines.push(Line::from(vec!["Requests ".bold(), request_totals(total).into()]));
        lines.push(Line::from(vec!["Memory   ".bold(), memory_totals(total).into()]));
        lines.push(Line::default());
        lines
    }

    /// Returns the nodes in display order. Failing ones come first, so that they are never hidden.
    fn nodes(&self) -> Vec<Node> {
        let overview = &self.overview;
        let node = |name: &str, member: Option<&ClusterNode>| {
            let is_in = |names: &[String]| names.iter().any(|it| it == name);
            let failures = [
                (member.is_some_and(|it| !it.alive), "dead"),
                (is_in(&overview.health.unresponsive), "no reply"),
                (is_in(&overview.unreported), "no data"),
            ];
            let failure = failures.into_iter().find_map(|(holds, state)| holds.then_some(state));
            Node {
                name: escaped(name),
                state: escaped(failure.unwrap_or_else(|| member.map_or("", |it| &it.state))),
                is_failing: failure.is_some(),
                primaries: member.map(|it| it.primaries),
                figures: overview
                    .node(name)
                    .map(|it| it.current.figures.clone())
                    .unwrap_or_default(),
            }
        };
        let mut nodes: Vec<_> = if let Some(cluster) = &self.data.cluster {
            let present = cluster.nodes.iter().filter(|member| !has_left(member));
            present.map(|it| node(&it.name, Some(it))).collect()
        } else {
            let names = overview.nodes.iter().filter_map(|it| it.current.figures.name.as_deref());
            names.map(|name| node(name, None)).collect()
        };
        let figure = |node: &Node| ORDERS[self.order_idx].1(&node.figures).unwrap_or(0.0);
        nodes.sort_by(|a, b| {
            let by_name = natural_order(&a.name).cmp(&natural_order(&b.name));
            b.is_failing.cmp(&a.is_failing).then(figure(b).total_cmp(&figure(a))).then(by_name)
        });
        nodes
    }

    /// Returns the heading and one line per node.
    fn node_table(&self, width: usize) -> Vec<Line<'static>> {
        let nodes = self.nodes();
        let name_width = name_width(nodes.iter().map(|node| &node.name), width);
        let line = |[name, state, slots, rate, hits, p50, p99, memory, evictions]: [&str; 9]| {
            Line::from(format!(
                "{} {state:<9}{slots:>6}{rate:>7}{hits:>7}{p50:>8}{p99:>8}{memory:>12}{evictions:>8}",
                fit(name, name_width)
            ))
        };
        let head = ["NODE", "STATE", "SLOTS", "REQ/s", "HITS", "P50", "P99", "MEMORY", "EVICT/s"];
        let rows = nodes.iter().map(|Node { name, state, is_failing, primaries, figures }| {
            let row = line([
                name,
                state,
                &primaries.map(|it| it.to_string()).unwrap_or_default(),
                &count(figures.requests_per_s),
                &percent(figures.hit_ratio),
                &micros(figures.p50_us),
                &micros(figures.p99_us),
                &bytes(figures.memory_used_bytes),
                &count(figures.evictions_per_s),
            ]);
            if *is_failing { row.red() } else { row }
        });
        std::iter::once(line(head).reversed()).chain(rows).collect()
    }

    fn moves(&self) -> Vec<Line<'static>> {
        let all = self.data.operations.iter().flat_map(|it| &it.operations);
        let running: Vec<_> = all.map(|it| &it.body).filter(|it| it.is_running()).collect();
        let mut summary = match self.data.cluster.as_ref().map(|it| it.moving) {
            None => "unavailable".to_owned(),
            Some(0) => "no slots syncing".to_owned(),
            Some(1) => "1 slot syncing".to_owned(),
            Some(moving) => format!("{moving} slots syncing"),
        };
        if running.len() > MOVES_MAX {
            summary = format!("{summary}, {} operations", running.len());
        }
        let head = [Line::default(), Line::from(format!("MOVES: {summary}")).reversed()];
        head.into_iter().chain(running.into_iter().take(MOVES_MAX).map(progress)).collect()
    }

    fn hot_keys(&self, width: usize) -> Vec<Line<'static>> {
        let keys = self.data.hotkeys.as_ref().map_or(&[][..], |it| &it.requests);
        if keys.is_empty() {
            let reason = if self.data.hotkeys.is_none() { "unavailable" } else { "none" };
            return vec![Line::default(), Line::from(format!("HOT KEYS: {reason}")).reversed()];
        }
        let nodes: Vec<_> = keys.iter().map(|key| escaped(&key.node)).collect();
        let name_width = name_width(nodes.iter(), width);
        let line = |node: &str, rate: &str, key: &str| {
            Line::from(format!("{} {rate:>6}  {key}", fit(node, name_width)))
        };
        let rows = keys.iter().zip(&nodes).map(|(key, node)| {
            let encoded = || line_of_base64(key.key.key_b64.as_deref().unwrap_or_default());
            let name = escaped(&key.key.key.clone().unwrap_or_else(encoded));
            let name = match escaped(&key.namespace).as_str() {
                "default" => name,
                namespace => format!("{name} in {namespace}"),
            };
            line(node, &count(Some(key.per_s)), &name)
        });
        [Line::default(), line("HOT KEYS", "REQ/s", "KEY").reversed()]
            .into_iter()
            .chain(rows)
            .collect()
    }

    fn footer(&self, node_count: usize) -> Line<'static> {
        let (first, last) = (self.first_node + 1, self.first_node + self.page_len);
        let scroll = match self.page_len < node_count {
            true => format!("↑↓ nodes {first}-{last} of {node_count}   "),
            false => String::new(),
        };
        let (order, via) = (ORDERS[self.order_idx].0, escaped(&self.overview.node));
        Line::from(format!("q quit   s sort: {order}   {scroll}via {via}")).dim()
    }
}

fn progress(operation: &Operation) -> Line<'static> {
    let percent = operation.slots_done.saturating_mul(100) / operation.slots_total.max(1);
    let cell = |idx| if (idx + 1) * 100 <= percent.min(100) * BAR_WIDTH { '█' } else { '░' };
    let bar: String = (0..BAR_WIDTH).map(cell).collect();
    let left = operation.remaining_ms.map(|ms| format!(", {} s left", ms.div_ceil(1000)));
    let name = title(operation);
    let (left, moved) = (left.unwrap_or_default(), bytes_moved(operation));
    format!("{name:<NAME_WIDTH$} {bar} {percent}%{left}{moved}").into()
}

/// Returns a sort key under which `n2` precedes `n10`.
fn natural_order(name: &str) -> (&str, usize, &str) {
    (name.trim_end_matches(|it: char| it.is_ascii_digit()), name.len(), name)
}

/// Returns the width of the name column on a screen that is `width` columns wide.
fn name_width<'a>(names: impl Iterator<Item = &'a String>, width: usize) -> usize {
    let longest = names.map(|name| name.chars().count()).max().unwrap_or(0);
    longest.clamp(NAME_WIDTH, NAME_WIDTH + width.saturating_sub(WIDTH))
}

/// Pads `name` to `width`, or cuts out its middle, because generated names differ at the end.
fn fit(name: &str, width: usize) -> String {
    let (len, head_len) = (name.chars().count(), width / 2);
    if len <= width {
        return format!("{name:<width$}");
    }
    let tail = name.chars().skip(len - (width - head_len - 1));
    name.chars().take(head_len).chain(['…']).chain(tail).collect()
}
