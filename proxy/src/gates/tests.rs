//! Tests the gates with connections whose commands a model of a leader executes in the order of their arrival.

use std::{collections::VecDeque, task::Waker};

use super::*;

const GROUP: GroupId = GroupId(1);
const REQUEST_BYTES: usize = 100;

/// A connection that always has `depth` commands to send, each of which takes `execution_us`.
struct Sender {
    flow: Rc<Flow>,
    depth: usize,
    execution_us: u64,
    unanswered: usize,
    /// The leader's time that the connection has got, in microseconds.
    served_us: u64,
}

#[derive(Default)]
struct Model {
    gates: Gates,
    senders: Vec<Sender>,
    /// The commands at the leader, each with its sender.
    leader: VecDeque<(usize, Pass)>,
    now_us: u64,
}

impl Model {
    fn add(&mut self, count: usize, depth: usize, execution_us: u64) {
        for _ in 0..count {
            let flow = self.gates.open(self.senders.len() as u64);
            self.senders.push(Sender { flow, depth, execution_us, unanswered: 0, served_us: 0 });
        }
    }

    fn gate(&self) -> Rc<Gate> {
        self.gates.of(GROUP, 0)
    }

    /// Lets each connection send until it is held or its pipeline is full.
    fn send(&mut self) {
        let gate = self.gate();
        for (at, sender) in self.senders.iter_mut().enumerate() {
            while sender.unanswered < sender.depth && !sender.flow.is_held() {
                let arrival = arrival(sender.depth - sender.unanswered);
                if gate.admits(&sender.flow) {
                    self.leader.push_back((at, gate.clone().pass(&sender.flow, arrival)));
                    sender.unanswered += 1;
                } else {
                    self.gates.queue(&gate, &sender.flow, arrival, Waker::noop().clone());
                }
            }
            sender.flow.end_grant();
        }
    }

    /// Runs for this time. Returns the longest queue that the leader has had, in microseconds.
    fn run(&mut self, ms: u64) -> u64 {
        let mut longest_us = 0;
        let until_us = self.now_us + ms * 1000;
        while self.now_us < until_us {
            self.send();
            longest_us =
                longest_us.max(self.leader.iter().map(|(at, _)| self.senders[*at].execution_us).sum());
            let entry_ends_us = self.now_us + 2000;
            while self.now_us < entry_ends_us {
                let (at, pass) = self.leader.pop_front().expect("the leader is never idle");
                let sender = &mut self.senders[at];
                sender.unanswered -= 1;
                sender.served_us += sender.execution_us;
                self.now_us += sender.execution_us;
                pass.end(&sender.flow, sender.execution_us * 1000, 0, 20_000);
            }
            self.gates.tick(self.now_us / 1000);
        }
        longest_us
    }

    fn demands(&self) -> Vec<Demand> {
        let mut batches = [Batch { group: GROUP.0, ..Batch::default() }];
        self.gates.attach_demands(&mut batches);
        batches[0].demands.take().map_or_else(Vec::new, |demands| demands.users)
    }
}

fn arrival(commands: usize) -> Arrival {
    Arrival { command: 1, is_fast: false, bytes: REQUEST_BYTES, unread_bytes: commands * REQUEST_BYTES }
}

#[test]
fn the_queue_at_the_leader_stays_within_the_limit_whatever_the_commands_cost() {
    for execution_us in [20, 200, 2000] {
        let mut model = Model::default();
        model.add(300, 100, execution_us);
        model.run(1000);
        assert!((11_000..18_000).contains(&model.run(500)), "{execution_us}");
        model.gates.set_limit(WorkLimit { group: GROUP.0, user: 0, work_us: 5000, rest_factor: 0 });
        model.run(50);
        assert!(model.run(200) < 8000, "{execution_us}");
        assert!(model.run(500) > 11_000, "a limit that is not repeated ends");
    }
}

#[test]
fn connections_get_equal_times_whatever_their_depth_and_their_scripts() {
    let mut model = Model::default();
    model.add(20, 1000, 50);
    model.add(20, 50, 50);
    model.add(20, 1000, 400);
    model.run(5000);
    let served = || model.senders.iter().map(|sender| sender.served_us);
    let [least, most] = [served().min(), served().max()].map(Option::unwrap);
    assert!(most < least * 5 / 4, "{least} to {most}");
}

#[test]
fn lone_commands_pass_the_queue_until_they_are_many() {
    let mut model = Model::default();
    model.add(300, 100, 20);
    model.run(300);
    model.send();
    let gate = model.gate();
    assert!(!gate.admits(&Flow::default()));
    assert!((100..1000).contains(&(0..10_000).filter(|_| gate.admits_lone(arrival(1))).count()));
}

#[test]
fn commands_without_a_reply_and_connections_that_have_gone_keep_nobody_out() {
    let mut model = Model::default();
    model.add(300, 100, 20);
    model.send();
    let last = model.senders.pop().unwrap();
    assert!(last.flow.is_held());
    (0..model.senders.len()).for_each(|client| model.gates.close(client as u64));
    model.senders.clear();
    model.gates.tick(HORIZON_US / 1000);
    assert!(!last.flow.is_held());
    model.leader.clear();
    last.flow.end_grant();
    assert!(model.gate().admits(&Flow::default()));
}

#[test]
fn only_a_busy_user_is_reported_and_an_unused_gate_is_dropped() {
    let mut model = Model::default();
    let flow = Flow::default();
    model.gate().pass(&flow, arrival(1)).end(&flow, 1000, 0, 1000);
    model.gates.tick(100);
    assert_eq!(model.demands(), []);
    model.now_us = 100_000;
    model.add(300, 100, 20);
    model.run(300);
    assert!(model.demands()[0].waiting > 250);
    assert_eq!(model.demands(), [], "a report is sent once");
    let gates = std::mem::take(&mut model.gates);
    drop(model);
    (0..300).for_each(|client| gates.close(client));
    [1000, 100_000].into_iter().for_each(|now_ms| gates.tick(now_ms));
    assert!(gates.gates.borrow().is_empty());
}

#[test]
fn a_queue_is_long_while_very_many_connections_wait() {
    let mut model = Model::default();
    model.add(50, 1000, 20);
    model.run(300);
    assert!(!model.gates.has_long_queue());
    model.add(300, 1000, 20);
    model.send();
    assert!(model.gates.has_long_queue());
    model.run(300);
    assert!(model.gates.has_long_queue());
    model.gate().empty_queue();
    [1000, 1100].into_iter().for_each(|now_ms| model.gates.tick(now_ms));
    assert!(!model.gates.has_long_queue());
}

/// Returns the part of the time that commands of `execution_ms` get in percent, and the most of them that are at the leader.
fn use_of_long_commands(execution_ms: u64, rest_factor: u32) -> (u64, usize) {
    const TOTAL_MS: u64 = 60_000;
    let mut model = Model::default();
    let flow = Flow::default();
    model.gate().pass(&flow, arrival(1)).end(&flow, execution_ms * 1_000_000, 0, 0);
    model.add(20, 5, execution_ms * 1000);
    let [mut worked_ms, mut most] = [0, 0];
    for now_ms in 1..=TOTAL_MS {
        model.gates.set_limit(WorkLimit { group: GROUP.0, user: 0, work_us: 15_000, rest_factor });
        model.send();
        most = most.max(model.leader.len() as u64);
        worked_ms += u64::from(!model.leader.is_empty());
        if let Some((at, pass)) = model.leader.pop_front_if(|_| worked_ms.is_multiple_of(execution_ms)) {
            model.senders[at].unanswered -= 1;
            pass.end(&model.senders[at].flow, execution_ms * 1_000_000, 0, execution_ms * 1000);
        }
        model.gates.tick(now_ms);
    }
    (100 * worked_ms / TOTAL_MS, most as usize)
}

#[test]
fn a_user_of_long_commands_gets_its_part_of_the_time_and_queues_few_at_the_leader() {
    for execution_ms in [10, 40, 300] {
        for (rest_factor, parts) in [(0, 99..=100), (2, 35..=55), (4, 20..=30)] {
            let (part, most) = use_of_long_commands(execution_ms, rest_factor);
            assert!(parts.contains(&part) && most <= 2, "{execution_ms} ms, {rest_factor}: {part} %, {most}");
        }
    }
    assert_eq!(use_of_long_commands(1500, 0), (100, 2));
}

#[test]
fn a_connection_with_long_scripts_gets_less_than_twice_the_time_of_others() {
    let mut model = Model::default();
    model.add(6, 100, 2000);
    model.add(6, 3, 40_000);
    model.run(60_000);
    let served = || model.senders.iter().map(|sender| sender.served_us);
    let [least, most] = [served().min(), served().max()].map(Option::unwrap);
    assert!(most < least * 2, "{least} to {most}");
}
