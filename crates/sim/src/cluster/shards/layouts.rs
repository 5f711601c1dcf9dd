//! Runs the shipped [`LayoutDriver`] on a node's shards, as `ringhold::cluster::shards` does.

use std::rc::Rc;
use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::view::View;
use ringhold_node::layout::driver::LayoutDriver;
use ringhold_node::state::NodeState;
use ringhold_types::time::Now;

use super::Shards;

/// The layout state of a simulated node.
#[derive(Debug)]
pub(super) struct Layouts {
    driver: LayoutDriver,
    node: Rc<NodeState>,
    /// The last view that was published.
    view: Option<Arc<View>>,
    /// Whether the shards keep their last standalone view.
    is_held_back: bool,
}

impl Shards {
    /// Makes the node follow the layouts in the map. Otherwise its gate is always open, and all its
    /// namespaces are sharded.
    pub(crate) fn drive_layouts(&mut self, node: Rc<NodeState>) {
        if self.is_routed() {
            node.users.await_map();
        }
        let mut driver = LayoutDriver::default();
        driver.apply(&Map::unknown(), &node, self, node.started);
        self.layouts = Some(Layouts { driver, node, view: None, is_held_back: false });
    }

    /// Advances layout changes, and returns the commands to propose.
    pub(crate) fn step_layouts(&mut self, now: Now) -> Vec<Command> {
        let Some(mut layouts) = self.layouts.take() else { return Vec::new() };
        let commands = layouts.step(now, self);
        self.layouts = Some(layouts);
        commands
    }
}

impl Layouts {
    /// Applies the rules of `view`. Returns whether the shards may get the view too.
    pub(super) fn publish(&mut self, now: Now, view: &Arc<View>, shards: &mut Shards) -> bool {
        self.view = Some(Arc::clone(view));
        self.apply(now, &view.map, shards);
        if let Some(last) = shards.standalone_view.take_if(|_| !view.is_standalone()) {
            shards.leave_standalone(&last, &last);
            self.driver.start_in_cluster(&view.map, &self.node);
            self.apply(now, &view.map, shards);
            self.is_held_back = self.driver.holds_back(&view.map);
        }
        if shards.standalone_view.is_some() {
            self.node.latest_view.set(Arc::clone(view));
        }
        !self.is_held_back
    }

    fn step(&mut self, now: Now, shards: &mut Shards) -> Vec<Command> {
        let Some(view) = self.view.clone() else { return Vec::new() };
        let out = self.driver.step(&view, &self.node, shards, now);
        self.apply(now, &view.map, shards);
        if self.is_held_back && !self.driver.holds_back(&view.map) {
            self.is_held_back = false;
            shards.set_view(now, &view, |_| {});
        }
        out.commands
    }

    fn apply(&mut self, now: Now, map: &Map, shards: &Shards) {
        self.node.namespaces.apply_map(map);
        self.node.users.follow(map, &self.node.namespaces);
        if !self.driver.is_current(map) {
            self.driver.apply(map, &self.node, shards, now);
            shards.pending().is_ready = true;
        }
    }
}
