//! Computes INFO's instantaneous rates per second from periodic samples of the total counters.

use std::{collections::VecDeque, time::Duration};

/// The interval between two samples of the total counters.
pub const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The number of samples kept, which span two seconds.
const SAMPLES_KEPT: usize = 5;

/// Totals of commands and network bytes since the start or the last CONFIG RESETSTAT.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    pub commands: u64,
    pub input_bytes: u64,
    pub output_bytes: u64,
}

#[derive(Debug, Default)]
pub struct Rates(VecDeque<(u64, Totals)>);

impl Rates {
    pub fn sample(&mut self, now_ms: u64, totals: Totals) {
        // A decreased total means that CONFIG RESETSTAT ran, so the older samples are dropped.
        if self.0.back().is_some_and(|(_, last)| last.commands > totals.commands) {
            self.0.clear();
        }
        if self.0.len() == SAMPLES_KEPT {
            self.0.pop_front();
        }
        self.0.push_back((now_ms, totals));
    }

    /// Returns a counter's rate per second over the last two seconds, or since the start if that is shorter.
    pub fn per_second(&self, of: impl Fn(&Totals) -> u64) -> f64 {
        let (Some((from_ms, first)), Some((to_ms, last))) = (self.0.front(), self.0.back()) else {
            return 0.0;
        };
        let ms = to_ms.saturating_sub(*from_ms).max(1);
        of(last).saturating_sub(of(first)) as f64 * 1000.0 / ms as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_come_from_the_latest_samples() {
        let mut rates = Rates::default();
        let totals = |commands: u64| Totals { commands, input_bytes: 10 * commands, output_bytes: 0 };
        assert_eq!(rates.per_second(|t| t.commands), 0.0);
        for sample in 0..20u64 {
            rates.sample(500 * sample, totals(if sample < 10 { 0 } else { 50 * (sample - 9) }));
        }
        assert_eq!(rates.per_second(|t| t.commands), 100.0);
        assert_eq!(rates.per_second(|t| t.input_bytes), 1000.0);
        rates.sample(10_500, totals(3));
        assert_eq!(rates.per_second(|t| t.commands), 0.0, "after a reset they begin anew");
        rates.sample(11_000, totals(53));
        assert_eq!(rates.per_second(|t| t.commands), 100.0);
    }
}
