//! The HOTKEYS command. Each proxy tracks the commands of its own clients.

use resp::{Reply, number::parse_i64};
use topology::{SLOT_COUNT, SlotSet};

use super::{Outcome, info::process_cpu_seconds, is, syntax_error};
use crate::{
    clients::ListenerKind,
    cluster::parse_slot,
    connection::ClientContext,
    stats::hot_keys::{Metric, Options},
};

fn refused<T>(text: &str) -> Result<T, Reply> {
    Err(Reply::error(format!("ERR {text}")))
}

fn between(text: &[u8], max: i64, error: &str) -> Result<u64, Reply> {
    parse_i64(text)
        .filter(|number| (1..=max).contains(number))
        .map_or_else(|| refused(error), |number| Ok(number.cast_unsigned()))
}

pub fn start(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let shared = &ctx.worker.shared;
    let options = parse(ctx, &args[1..])?;
    match shared.stats.hot_keys.start(options, shared.env.clock.now_ms(), process_cpu_seconds()) {
        true => Ok(Reply::OK),
        false => refused("hotkey tracking session already in progress"),
    }
}

fn parse(ctx: &ClientContext, args: &[&[u8]]) -> Result<Options, Reply> {
    let (count, rest) = match args {
        [word, count, rest @ ..] if is(word, "METRICS") => {
            (between(count, 2, "METRICS count must be > 0 and <= 2")?, rest)
        }
        _ => return refused("METRICS parameter is required"),
    };
    let Some((names, mut rest)) = rest.split_at_checked(count as usize) else {
        return refused("METRICS count does not match number of metric types provided");
    };
    let mut options =
        Options { metrics: Vec::new(), count: 10, duration_ms: u64::MAX, sample_ratio: 1, slots: None };
    for (name, metric) in [("CPU", Metric::Time), ("NET", Metric::Traffic)] {
        match names.iter().filter(|given| is(given, name)).count() {
            0 => {}
            1 => options.metrics.push(metric),
            _ => return refused(&format!("METRICS {name} defined more than once!")),
        }
    }
    if options.metrics.is_empty() {
        return refused("METRICS no valid metrics passed. Supported: CPU|NET");
    }
    while let [word, value, further @ ..] = rest {
        rest = further;
        match word {
            _ if is(word, "COUNT") => {
                options.count = between(value, 64, "COUNT must be between 1 and 64")? as usize
            }
            _ if is(word, "DURATION") => {
                options.duration_ms =
                    1000 * between(value, 1_000_000, "DURATION must be between 1 and 1000000")?
            }
            _ if is(word, "SAMPLE") => {
                options.sample_ratio = between(value, i32::MAX.into(), "SAMPLE ratio must be positive")?
            }
            _ if !is(word, "SLOTS") => return Err(syntax_error()),
            _ if ctx.conn.info.listener != ListenerKind::Cluster => {
                return refused("SLOTS parameter cannot be used in non-cluster mode");
            }
            _ if options.slots.is_some() => return refused("SLOTS parameter already specified"),
            _ => {
                let count = between(value, SLOT_COUNT.into(), "SLOTS count must be between 1 and 16384")?;
                let Some((slots, further)) = rest.split_at_checked(count as usize) else {
                    return refused("not enough slot numbers provided");
                };
                (options.slots, rest) = (Some(parse_slots(ctx, slots)?), further);
            }
        }
    }
    if rest.is_empty() { Ok(options) } else { Err(syntax_error()) }
}

fn parse_slots(ctx: &ClientContext, numbers: &[&[u8]]) -> Result<SlotSet, Reply> {
    let slots =
        SlotSet::from_slots(numbers.iter().map(|number| parse_slot(number)).collect::<Result<Vec<_>, _>>()?);
    if let Some(slot) = slots.difference(ctx.scope(false).slots()).iter().next() {
        return refused(&format!("slot {} not handled by this node", slot.number()));
    }
    if slots.len() < numbers.len() { refused("duplicate slot number") } else { Ok(slots) }
}

pub fn stop(ctx: &ClientContext) -> Reply {
    let now_ms = ctx.worker.shared.env.clock.now_ms();
    let mut session = ctx.worker.shared.stats.hot_keys.session();
    let Some(session) = session.as_mut().filter(|session| session.is_active(now_ms)) else {
        return Reply::Null;
    };
    session.ends_ms = now_ms;
    Reply::OK
}

pub fn reset(ctx: &ClientContext) -> Outcome {
    let mut session = ctx.worker.shared.stats.hot_keys.session();
    if session.as_ref().is_some_and(|session| session.is_active(ctx.worker.shared.env.clock.now_ms())) {
        return refused("hotkey tracking session in progress, stop tracking first");
    }
    *session = None;
    Ok(Reply::OK)
}

pub fn get(ctx: &ClientContext) -> Reply {
    let now_ms = ctx.worker.shared.env.clock.now_ms();
    let scope = ctx.scope(false);
    let cpu = process_cpu_seconds();
    let session = ctx.worker.shared.stats.hot_keys.session();
    let Some(session) = &*session else { return Reply::Null };
    let (Options { metrics, count, sample_ratio, slots, .. }, [all, selected, sampled]) =
        (&session.options, session.totals);
    let int = |number: u64| Reply::Int(i64::try_from(number).unwrap_or(i64::MAX));
    let range = |&(first, last): &(u16, u16)| {
        Reply::Array(
            [first, last][..1 + usize::from(first < last)].iter().map(|&slot| int(slot.into())).collect(),
        )
    };
    let top = |metric: Metric| {
        let keys = session.top(metric, *count).into_iter();
        Reply::Array(keys.flat_map(|(key, usage)| [Reply::Bulk(key), int(usage[metric as usize])]).collect())
    };
    let cpu_ms = |at: usize| int(((cpu[at] - session.cpu_before[at]) * 1000.0) as u64);
    let has_slots = slots.is_some();
    let has_time = metrics.contains(&Metric::Time);
    let has_traffic = metrics.contains(&Metric::Traffic);
    let has_samples = has_slots && *sample_ratio > 1;
    let fields = [
        (true, "tracking-active", int(session.is_active(now_ms).into())),
        (true, "sample-ratio", int(*sample_ratio)),
        (
            true,
            "selected-slots",
            Reply::Array(slots.as_ref().unwrap_or(scope.slots()).ranges().iter().map(range).collect()),
        ),
        (has_samples, "sampled-commands-selected-slots-us", int(sampled[0])),
        (has_slots, "all-commands-selected-slots-us", int(selected[0])),
        (true, "all-commands-all-slots-us", int(all[0])),
        (has_samples, "net-bytes-sampled-commands-selected-slots", int(sampled[1])),
        (has_slots, "net-bytes-all-commands-selected-slots", int(selected[1])),
        (true, "net-bytes-all-commands-all-slots", int(all[1])),
        (true, "collection-start-time-unix-ms", int(session.started_ms)),
        (true, "collection-duration-ms", int(now_ms.min(session.ends_ms).saturating_sub(session.started_ms))),
        (has_time, "total-cpu-time-user-ms", cpu_ms(0)),
        (has_time, "total-cpu-time-sys-ms", cpu_ms(1)),
        (has_traffic, "total-net-bytes", int(sampled[1])),
        (has_time, "by-cpu-time-us", top(Metric::Time)),
        (has_traffic, "by-net-bytes", top(Metric::Traffic)),
    ];
    let shown = fields.into_iter().filter(|(is_shown, ..)| *is_shown);
    Reply::Array(vec![Reply::Map(shown.map(|(_, name, value)| (Reply::bulk(name), value)).collect())])
}
