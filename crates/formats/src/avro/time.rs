//! Writes the logical types for dates and times in ISO 8601, as Python's `isoformat` does.

const DAY_MICROS: i64 = 86_400_000_000;

/// What an `int` or a `long` counts. The number is the microseconds of one unit.
#[derive(Clone, Copy, Debug)]
pub(super) enum TimeType {
    Date,
    TimeOfDay(i64),
    Timestamp(i64),
}

impl TimeType {
    pub(super) fn of(annotated: &str, logical_type: &str) -> Option<Self> {
        Some(match (annotated, logical_type) {
            ("int", "date") => Self::Date,
            ("int", "time-millis") => Self::TimeOfDay(1_000),
            ("long", "time-micros") => Self::TimeOfDay(1),
            ("long", "timestamp-millis") => Self::Timestamp(1_000),
            ("long", "timestamp-micros") => Self::Timestamp(1),
            _ => return None,
        })
    }

    /// Returns `None` outside of the day, or of the years 1 to 9999.
    pub(super) fn text(self, number: i64) -> Option<String> {
        match self {
            Self::Date => date(number),
            Self::TimeOfDay(unit) => time_of_day(number.checked_mul(unit)?),
            Self::Timestamp(unit) => {
                let micros = number.checked_mul(unit)?;
                let date = date(micros.div_euclid(DAY_MICROS))?;
                let time = time_of_day(micros.rem_euclid(DAY_MICROS))?;
                Some(format!("{date}T{time}+00:00"))
            }
        }
    }
}

/// Converts days since 1970 with Howard Hinnant's `civil_from_days`, in which years begin in March.
fn date(days: i64) -> Option<String> {
    let days = (-719_162..=2_932_896)
        .contains(&days)
        .then(|| days + 719_468)?;
    let era = days / 146_097;
    let of_era = days % 146_097;
    let year = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    let month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * month + 2) / 5 + 1;
    let year = 400 * era + year + (month + 2) / 12;
    let month = (month + 2) % 12 + 1;
    Some(format!("{year:04}-{month:02}-{day:02}"))
}

fn time_of_day(micros: i64) -> Option<String> {
    let seconds = (0..DAY_MICROS)
        .contains(&micros)
        .then_some(micros / 1_000_000)?;
    let hour = seconds / 3_600;
    let minute = seconds / 60 % 60;
    let second = seconds % 60;
    Some(match micros % 1_000_000 {
        0 => format!("{hour:02}:{minute:02}:{second:02}"),
        part => format!("{hour:02}:{minute:02}:{second:02}.{part:06}"),
    })
}
