//! The forms in which the templates show figures and times.

use admin::names;

const UNKNOWN: &str = "–";

/// A figure, which may be unknown.
pub trait Figure {
    fn number(&self) -> Option<f64>;

    fn amount(&self) -> String {
        self.number().map_or(UNKNOWN.to_owned(), names::amount)
    }

    fn size(&self) -> String {
        self.number().map_or(UNKNOWN.to_owned(), |bytes| names::bytes(bytes as u64))
    }

    fn micros(&self) -> String {
        self.number().map_or(UNKNOWN.to_owned(), |duration_us| names::micros(duration_us as u64))
    }

    fn percent(&self) -> String {
        self.number().map_or(UNKNOWN.to_owned(), |percent| format!("{} %", names::amount(percent)))
    }

    /// Returns the figure's share of `whole` as a length in SVG, such as `12.5%`.
    fn share_of(&self, whole: impl Figure) -> String {
        let share =
            self.number().zip(whole.number().filter(|&whole| whole > 0.0)).map(|(part, whole)| part / whole);
        format!("{:.2}%", 100.0 * share.unwrap_or(0.0).min(1.0))
    }

    /// Formats Unix milliseconds in the form that `miraft backup restore --at` reads.
    fn instant(&self) -> String {
        self.number().map_or(UNKNOWN.to_owned(), |time_ms| names::second(time_ms as u64))
    }

    /// Formats Unix milliseconds as their age at `now_ms`.
    fn ago(&self, now_ms: impl Figure) -> String {
        let age_ms = now_ms.number().zip(self.number()).map(|(now_ms, time_ms)| now_ms - time_ms);
        age_ms.map_or(UNKNOWN.to_owned(), |age_ms| names::ago(age_ms as u64))
    }

    /// Formats seconds in the largest unit that divides them.
    fn span(&self) -> String {
        let seconds = self.number().unwrap_or(0.0) as usize;
        let units = [(86_400, "day"), (3600, "hour"), (60, "minute")];
        let (length, unit) =
            units.into_iter().find(|(length, _)| seconds.is_multiple_of(*length)).unwrap_or((1, "second"));
        names::count(seconds / length, unit)
    }
}

macro_rules! figures {
    ($($number:ty),*) => {$(
        impl Figure for $number {
            fn number(&self) -> Option<f64> {
                Some(*self as f64)
            }
        }
    )*};
}
figures!(u16, u32, u64, usize, i32, f64);

impl<T: Figure> Figure for Option<T> {
    fn number(&self) -> Option<f64> {
        self.as_ref()?.number()
    }
}

impl<T: Figure> Figure for &T {
    fn number(&self) -> Option<f64> {
        T::number(self)
    }
}
