//! Checks that commands were routed by the namespace rules in the group's log, and runs commands on all
//! shards of a namespace that the group has.

use commands::{
    CommandError, Cx, Id, Spec,
    error::NamespaceError,
    namespace::Task,
    wire::{FLAG_SHARD, WireCommand},
};
use datatypes::kv::SHARDS;
use topology::{
    Namespaces,
    namespace::{Phase, name_of},
};

use super::{Execution, Outcome};
use crate::group::view::View;

/// Returns true if the command is SWAPDB and the group is searching for keys that conflict with a namespace
/// rule. SWAPDB could move keys from a database not yet searched into one already searched.
pub(super) fn evades_search(rules: &Namespaces, spec: &Spec) -> bool {
    spec.id == Id::Swapdb && rules.changing().next().is_some()
}

impl Execution<'_> {
    /// Returns true if the command treats a namespace as an ordinary key or the reverse, or uses a name whose
    /// rule is being added or removed. The batch's topology version is ignored, because the proxy may have
    /// built the command under an older one.
    pub(super) fn is_misled(&self, spec: &Spec, command: &WireCommand<'_>) -> bool {
        let is_shard = command.flags & FLAG_SHARD != 0;
        if self.namespaces.is_empty() && !is_shard {
            return false;
        }
        let is_misled = |at: usize| match is_shard {
            true => name_of(command.args[at]).is_none_or(|name| !self.is_namespace(name)),
            false => self.namespaces.of(command.args[at]).is_some(),
        };
        evades_search(self.namespaces, spec) || spec.key_positions(&command.args).any(is_misled)
    }

    /// Returns true if the command conflicts with the group's namespace rules and the proxy has newer rules,
    /// which the group will receive.
    pub(super) fn knows_less(&self, spec: &Spec, command: &WireCommand<'_>) -> bool {
        self.asked_version > self.namespaces_version && self.is_misled(spec, command)
    }

    fn is_namespace(&self, name: &[u8]) -> bool {
        self.namespaces.phase_of(name) == Some(Phase::Active)
    }

    /// Runs a command on several shards of a namespace. Fails unless this group has all of those shards.
    pub(super) fn spread(&mut self, command: &WireCommand<'_>) -> Outcome {
        let Some(task) = Task::decode(&command.args) else { return (Err(CommandError::Syntax), 0) };
        let here = task.shards.iter().all(|&slot| self.slots.contains(slot));
        if !here || !task.name().is_some_and(|name| self.is_namespace(name)) {
            return (Err(NamespaceError::Changing.into()), 0);
        }
        self.remember_namespace(&task);
        let cx = Cx { db: command.db | SHARDS, ..self.circumstances(command) };
        let mut view = View::new(self.state, self.overlay, self.effects, self.written, self.eid);
        let result = task.run(&mut view, &cx);
        view.conclude(result)
    }
}
