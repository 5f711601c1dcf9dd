//! Formats balancer decisions as JSON and as text.

use ringhold_cluster::map::Map;
use ringhold_cluster::map::balancing::{
    Alternative, Cause, Decision, Level, Outcome, SlotMove, Strategy,
};
use ringhold_types::id::NodeId;
use ringhold_types::size::ByteSize;

use ringhold_client::bodies;
use ringhold_client::bodies::NodeLevels;

/// Converts a level to a ratio, where 1.0 is a node's fair share of the load or all of its memory.
pub fn number(level: Level) -> f64 {
    f64::from(level) / 1000.0
}

/// Describes a node's load or memory level in text.
pub fn describe_level(cause: Cause, level: Level) -> String {
    match cause {
        Cause::Load => format!("{:.2} times its share of the load", number(level)),
        Cause::Memory => format!("{:.0} % of its memory in use", number(level) * 100.0),
    }
}

fn name_of(map: &Map, node: NodeId) -> String {
    map.node(node).map_or_else(|| node.0.to_string(), |record| record.name.as_str().to_owned())
}

const fn means_name(means: Strategy) -> &'static str {
    match means {
        Strategy::Nothing => "nothing",
        Strategy::HandOvers => "hand-overs",
        Strategy::Copies => "copies",
        Strategy::Clients => "clients",
    }
}

/// Returns a decision as JSON. The `text` field holds the human-readable description.
pub fn decision_body(map: &Map, decision: &Decision) -> bodies::Decision {
    let alternative = |it: &Alternative| bodies::Alternative {
        means: means_name(it.strategy).to_owned(),
        most: number(it.level),
        bytes: it.len,
    };
    let nodes = decision.node_levels.iter().map(|figure| NodeLevels {
        node: name_of(map, figure.node),
        before: number(figure.before),
        predicted: number(figure.predicted),
    });
    let moves = decision.moves.iter().map(|shift| bodies::SlotMove {
        from: name_of(map, shift.from),
        to: name_of(map, shift.to),
        copied: shift.is_copied,
        slots: shift.slots.ranges(),
    });
    bodies::Decision {
        number: decision.number,
        at_ms: decision.at_ms,
        cause: match decision.cause {
            Cause::Load => "load".to_owned(),
            Cause::Memory => "memory".to_owned(),
        },
        before: number(decision.before()),
        chosen: alternative(&decision.chosen),
        refused: decision.rejected.iter().map(alternative).collect(),
        nodes: nodes.collect(),
        moves: moves.collect(),
        heaviest_slot: decision.heaviest.map(|slot| slot.number()),
        measured: match decision.outcome {
            Some(Outcome::Measured { level }) => Some(number(level)),
            Some(Outcome::Disturbed | Outcome::GivenUp | Outcome::Cancelled) | None => None,
        },
        disturbed: decision.outcome == Some(Outcome::Disturbed),
        given_up: decision.outcome == Some(Outcome::GivenUp),
        cancelled: decision.outcome == Some(Outcome::Cancelled),
        text: describe_decision(map, decision),
    }
}

/// Describes a decision in a few sentences.
pub fn describe_decision(map: &Map, decision: &Decision) -> String {
    let Decision { cause, chosen, .. } = decision;
    let most = decision.node_levels.iter().max_by_key(|figure| figure.before);
    let name = most.map_or_else(String::new, |figure| name_of(map, figure.node));
    let mut sentences = vec![format!("{name} had {}.", describe_level(*cause, decision.before()))];
    sentences.extend(decision.moves.iter().map(|shift| describe_shift(map, shift)));
    sentences.push(match chosen.strategy {
        Strategy::Nothing => "No move was found that would reduce this.".to_owned(),
        Strategy::HandOvers | Strategy::Copies | Strategy::Clients => {
            let most = describe_level(*cause, chosen.level);
            format!("The plan was to leave no node with more than {most}.")
        }
    });
    if let Some(slot) = decision.heaviest {
        let number = slot.number();
        sentences.push(format!("Slot {number} accounts for most of it and cannot be split."));
    }
    sentences.extend(decision.rejected.iter().filter_map(|refused| {
        let (most, len) = (describe_level(*cause, refused.level), ByteSize(refused.len));
        match refused.strategy {
            Strategy::Nothing => None,
            Strategy::HandOvers => {
                Some(format!("Without moving any data, the maximum would have been {most}."))
            }
            Strategy::Copies => Some(format!("Also moving {len} of data would have left {most}.")),
            Strategy::Clients => Some(format!(
                "The node forwards requests to other nodes: with clients that use all nodes or \
                 route by key, it would have {most}."
            )),
        }
    }));
    sentences.extend(decision.outcome.map(|outcome| {
        match outcome {
            Outcome::Measured { level } => {
                format!("Measured afterward: at most {}.", describe_level(*cause, level))
            }
            Outcome::Disturbed => {
                "Nodes joined or left in the meantime, so the result could not be measured."
                    .to_owned()
            }
            Outcome::GivenUp => {
                "The slots did not reach their targets for a minute and stay where they are."
                    .to_owned()
            }
            Outcome::Cancelled => {
                "The balancer was paused, so slots that had not moved yet stay where they are."
                    .to_owned()
            }
        }
    }));
    sentences.join(" ")
}

fn describe_shift(map: &Map, shift: &SlotMove) -> String {
    let (from, to) = (name_of(map, shift.from), name_of(map, shift.to));
    let slots = match shift.slots.len() {
        1 => "1 slot".to_owned(),
        count => format!("{count} slots"),
    };
    match shift.is_copied {
        true => format!("{slots} moved from {from} to {to}."),
        false => format!("{slots} handed over from {from} to {to}, which already had replicas."),
    }
}
