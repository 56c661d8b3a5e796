//! Draws the history of figures as SVG, with the events marked.
//!
//! The colours here are only names: the style sheet replaces each by one that suits light or dark.

use std::collections::BTreeMap;

use admin::{
    activity::{Breakdown, Event, History, NamedFigure, Sample},
    names,
};
use plotters::{
    prelude::*,
    style::text_anchor::{HPos, Pos, VPos},
};

use crate::format::Figure;

const SIZE: (u32, u32) = (420, 170);
const TEXT: RGBColor = RGBColor(0, 0, 0x10);
const GRID: RGBColor = RGBColor(0, 0, 0x11);
const MARK: RGBColor = RGBColor(0, 0, 0x12);
/// The number of steps without a sample at which a line is broken.
const GAP_STEPS: f64 = 2.5;
/// The share of the width within which events share one mark.
const MARK_WIDTH: f64 = 0.025;
/// The most lines in one chart.
const LINES_MAX: usize = 5;
/// The factor by which an axis of durations may exceed nine in ten values of its highest line. Spikes beyond it are cut.
const SPIKE_FACTOR: f64 = 3.0;
/// The seconds that may lie between two labels of the time axis.
const LABEL_STEPS_S: [f64; 8] = [30.0, 60.0, 120.0, 300.0, 900.0, 1800.0, 3600.0, 10_800.0];

#[derive(Clone, Copy)]
enum Unit {
    Count,
    Micros,
    Bytes,
    Percent,
}

impl Unit {
    fn show(self, value: Option<f64>) -> String {
        match self {
            Self::Count => value.amount(),
            Self::Micros => value.micros(),
            Self::Bytes => value.size(),
            Self::Percent => value.percent(),
        }
    }

    /// Returns the divisor and the suffix for an axis that ends at `top`.
    fn scale(self, top: f64) -> (f64, &'static str) {
        let (base, suffixes): (f64, &[_]) = match self {
            Self::Count => (1000.0, &["", "k", "M"]),
            Self::Micros => (1000.0, &[" µs", " ms", " s"]),
            Self::Bytes => (1024.0, &[" B", " KiB", " MiB", " GiB", " TiB"]),
            Self::Percent => (1000.0, &[" %"]),
        };
        let power = (top.log(base) as usize).min(suffixes.len() - 1);
        (base.powi(power as i32), suffixes[power])
    }
}

/// The name of a line, and the function that reads its value from a sample.
type Line = (&'static str, fn(&Sample) -> Option<f64>);

/// The contents of one chart.
pub struct Topic {
    title: &'static str,
    unit: Unit,
    lines: &'static [Line],
}

pub const TOPICS: [Topic; 11] = [
    Topic {
        title: "Commands per second",
        unit: Unit::Count,
        lines: &[("commands", |it| it.commands_per_s.number())],
    },
    Topic {
        title: "Latency",
        unit: Unit::Micros,
        lines: &[
            ("median", |it| it.latency_p50_us.number()),
            ("99 %", |it| it.latency_p99_us.number()),
            ("99.9 %", |it| it.latency_p999_us.number()),
        ],
    },
    Topic {
        title: "Errors per second",
        unit: Unit::Count,
        lines: &[("errors", |it| it.errors_per_s.number())],
    },
    Topic {
        title: "Sync time",
        unit: Unit::Micros,
        lines: &[("median", |it| it.sync_p50_us.number()), ("99 %", |it| it.sync_p99_us.number())],
    },
    Topic {
        title: "Cache hits",
        unit: Unit::Percent,
        lines: &[("keys found", |it| it.key_hit_percent), ("blocks in memory", |it| it.block_hit_percent)],
    },
    Topic {
        title: "Commands over groups",
        unit: Unit::Percent,
        lines: &[
            ("by their own keys", |it| it.across_groups_percent),
            ("by their pipeline", |it| it.piped_across_groups_percent),
        ],
    },
    Topic {
        title: "Wait for borrowed keys",
        unit: Unit::Micros,
        lines: &[("mean", |it| it.line_wait_us.number())],
    },
    Topic {
        title: "Processor",
        unit: Unit::Percent,
        lines: &[("of one core", |it| it.cpu_percent.number())],
    },
    Topic { title: "Memory", unit: Unit::Bytes, lines: &[("all processes", |it| it.memory_bytes.number())] },
    Topic {
        title: "Disk",
        unit: Unit::Bytes,
        lines: &[("all disks", |it| it.disk_used_bytes.number()), ("data", |it| it.data_bytes.number())],
    },
    Topic { title: "Keys", unit: Unit::Count, lines: &[("keys", |it| it.keys.number())] },
];

/// The contents of a chart that has a line for each of the largest parts of a figure.
pub struct Parts {
    title: &'static str,
    unit: Unit,
    of: fn(&Breakdown) -> &[NamedFigure],
}

pub const BREAKDOWNS: [Parts; 7] = [
    Parts { title: "Latency of 99 %, by machine", unit: Unit::Micros, of: |it| &it.latency_p99_us },
    Parts { title: "Median sync time, by machine", unit: Unit::Micros, of: |it| &it.sync_p50_us },
    Parts { title: "Commands per second, by machine", unit: Unit::Count, of: |it| &it.machines },
    Parts { title: "Commands per second, by name", unit: Unit::Count, of: |it| &it.commands },
    Parts { title: "Errors per second, by code", unit: Unit::Count, of: |it| &it.errors },
    Parts { title: "Processor, by machine", unit: Unit::Percent, of: |it| &it.cpu_percent },
    Parts { title: "Free disk space, by machine", unit: Unit::Bytes, of: |it| &it.disk_free_bytes },
];

/// The name of a line, and its values by their Unix milliseconds. The last is the present one.
type Series = (String, Vec<(u64, Option<f64>)>);

/// A drawn chart.
pub struct Chart {
    pub title: &'static str,
    /// The name, the present value and the highest value of each line.
    pub legend: Vec<(String, String, String)>,
    /// The drawing. It contains no text of any client.
    pub svg: String,
}

/// The time that the charts of a page show.
pub struct Period<'a> {
    pub history: &'a History,
    pub now: Sample,
    pub events: &'a [Event],
}

impl Period<'_> {
    /// Returns the seconds that the charts show. A young history fills them too.
    fn span_s(&self) -> f64 {
        let first_ms = self.history.samples.first().map_or(self.now.time_ms, |sample| sample.time_ms);
        let age_s = self.now.time_ms.saturating_sub(first_ms) / 1000;
        let whole_s = self.history.span_s.into();
        (age_s + 1).next_multiple_of(60).max(whole_s / 6 / 60 * 60).min(whole_s) as f64
    }

    /// Returns the seconds from now until a time, if the period contains it.
    fn place(&self, time_ms: u64) -> Option<f64> {
        let seconds = (time_ms as f64 - self.now.time_ms as f64) / 1000.0;
        (-self.span_s()..=0.0).contains(&seconds).then_some(seconds)
    }

    /// Returns the unbroken pieces of a line.
    fn pieces(&self, (_, values): &Series) -> Vec<Vec<(f64, f64)>> {
        let points: Vec<_> =
            values.iter().filter_map(|&(time_ms, value)| self.place(time_ms).zip(value)).collect();
        let gap = GAP_STEPS * f64::from(self.history.step_s);
        points.chunk_by(|one, next| next.0 - one.0 <= gap).map(<[_]>::to_vec).collect()
    }

    /// Returns the places of the events, each with the letters of their kinds.
    fn marks(&self) -> Vec<(f64, String)> {
        let mut marks: Vec<(f64, String)> = Vec::new();
        for event in self.events.iter().rev() {
            let (Some(at), letter) = (self.place(event.time_ms), event.letter()) else { continue };
            let is_near = |(first, letters): &&mut (f64, String)| {
                at - first < MARK_WIDTH * self.span_s() * letters.len() as f64
            };
            match marks.last_mut().filter(is_near) {
                Some((_, letters)) => {
                    letters.extend(Some(letter).filter(|&letter| !letters.contains(letter)))
                }
                None => marks.push((at, letter.into())),
            }
        }
        marks
    }

    pub fn draw(&self, topic: &Topic) -> Chart {
        let samples = || self.history.samples.iter().chain([&self.now]);
        let series =
            |(name, value): &Line| (name.to_string(), samples().map(|it| (it.time_ms, value(it))).collect());
        self.chart(topic.title, topic.unit, topic.lines.iter().map(series).collect())
    }

    pub fn draw_parts(&self, Parts { title, unit, of }: &Parts) -> Chart {
        let (all, mut sums) = (&self.history.breakdowns, BTreeMap::<&str, f64>::new());
        all.iter().flat_map(of).for_each(|part| *sums.entry(&part.name).or_default() += part.value);
        let mut largest = Vec::from_iter(sums);
        largest.sort_by(|one, other| other.1.total_cmp(&one.1));
        if matches!(unit, Unit::Bytes) {
            // The fullest disks matter most.
            largest.reverse();
        }
        largest.truncate(LINES_MAX);
        // A line keeps its colour when it overtakes another.
        largest.sort_by_key(|(name, _)| *name);
        let series = |(name, _): (&str, f64)| {
            let absent = matches!(unit, Unit::Count | Unit::Percent).then_some(0.0);
            let value = |it| of(it).iter().find(|part| part.name == name).map(|part| part.value).or(absent);
            (names::printable(name.as_bytes()), all.iter().map(|it| (it.time_ms, value(it))).collect())
        };
        self.chart(title, *unit, largest.into_iter().map(series).collect())
    }

    fn chart(&self, title: &'static str, unit: Unit, series: Vec<Series>) -> Chart {
        let lines: Vec<_> = series.iter().map(|line| self.pieces(line)).collect();
        let mut legend = Vec::new();
        let mut top = 1.0_f64;
        let mut svg = String::new();
        for ((name, values), pieces) in series.into_iter().zip(&lines) {
            let mut sorted: Vec<f64> = pieces.iter().flatten().map(|point| point.1).collect();
            sorted.sort_by(|one, other| other.total_cmp(one));
            let peak = sorted.first().copied();
            let usual = sorted.get(sorted.len() / 10).filter(|_| matches!(unit, Unit::Micros));
            top = top.max(peak.unwrap_or(0.0).min(usual.map_or(f64::MAX, |usual| SPIKE_FACTOR * usual)));
            legend.push((name, unit.show(values.last().and_then(|last| last.1)), unit.show(peak)));
        }
        self.plot(&mut svg, unit, &lines, top).expect("drawing into a string cannot fail");
        Chart { title, legend, svg }
    }

    /// Returns the places and the texts of the time axis's labels, which are round times in UTC.
    fn clock_labels(&self) -> impl Iterator<Item = (f64, String)> {
        let step_s =
            LABEL_STEPS_S.into_iter().find(|step_s| self.span_s() <= 4.0 * step_s).unwrap_or(self.span_s());
        let step_ms = step_s as u64 * 1000;
        (0..=self.now.time_ms / step_ms).rev().map_while(move |steps| {
            let second = steps * step_ms / 1000;
            let seconds = if step_s < 60.0 { format!(":{:02}", second % 60) } else { String::new() };
            Some((
                self.place(steps * step_ms)?,
                format!("{:02}:{:02}{seconds}", second / 3600 % 24, second / 60 % 60),
            ))
        })
    }

    fn plot(
        &self,
        svg: &mut String,
        unit: Unit,
        lines: &[Vec<Vec<(f64, f64)>>],
        top: f64,
    ) -> Result<(), DrawingAreaErrorKind<std::io::Error>> {
        let (divisor, suffix) = unit.scale(top);
        let top = 1.08 * top / divisor;
        let font = ("sans-serif", 14).into_font().color(&TEXT);
        let area = SVGBackend::with_string(svg, SIZE).into_drawing_area();
        let mut chart = ChartBuilder::on(&area)
            .margin_top(16)
            .margin_right(26)
            .x_label_area_size(22)
            .y_label_area_size(54)
            .build_cartesian_2d(-self.span_s()..0.0, 0.0..top)?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .max_light_lines(0)
            .bold_line_style(GRID)
            .axis_style(TRANSPARENT)
            .label_style(font.clone())
            .disable_x_axis()
            .y_labels(5)
            .y_label_formatter(&|value| {
                format!("{}{}", value.amount(), if *value > 0.0 { suffix } else { "" })
            })
            .draw()?;
        for (at, time) in self.clock_labels() {
            let (x, y) = chart.backend_coord(&(at, 0.0));
            area.draw(&Text::new(time, (x, y + 8), font.pos(Pos::new(HPos::Center, VPos::Top))))?;
        }
        for (at, letters) in self.marks() {
            let above = font.pos(Pos::new(HPos::Center, VPos::Bottom));
            chart.draw_series(LineSeries::new([(at, 0.0), (at, top)], MARK))?;
            chart.draw_series([Text::new(letters, (at, top), above)])?;
        }
        for (number, pieces) in lines.iter().enumerate().rev() {
            let colour = RGBColor(0, 0, number as u8 + 1);
            for piece in pieces {
                let points = piece.iter().map(|&(at, value)| (at, top.min(value / divisor)));
                match piece.len() {
                    1 => chart.draw_series(points.map(|point| Circle::new(point, 2, colour.filled())))?,
                    _ if lines.len() == 1 => chart.draw_series(
                        AreaSeries::new(points, 0.0, colour.mix(0.12)).border_style(colour.stroke_width(2)),
                    )?,
                    _ => chart.draw_series(LineSeries::new(points, colour.stroke_width(2)))?,
                };
            }
        }
        area.present()
    }
}
