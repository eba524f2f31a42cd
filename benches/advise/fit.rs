//! Finds the CPU values with which the formulas of plans come nearest to what was measured.

use fastpaca::advise::cpu::{At, Cpu};
use fastpaca::advise::factors::Factors;
use fastpaca::advise::load::Load;
use fastpaca::advise::workload::Workload;

/// The CPU that a server took under a load.
pub(crate) struct Point {
    pub(crate) workload: Workload,
    pub(crate) load: Load,
    /// What it would be on the reference machine (see [`crate::speed`]).
    pub(crate) cores: f64,
}

/// Sets one value, given the CPU time in microseconds.
type Set = fn(&mut Factors, f64);

/// The values to find. `idle_cores` is measured by itself, and all others stay as built in.
pub(crate) const SOUGHT: [(&str, Set); 10] = [
    ("append_busy_us", |values, us| values.append_busy_us = us),
    ("append_wake_us", |values, us| values.append_wake_us = us),
    ("append_cold_us", |values, us| values.append_cold_us = us),
    ("append_us_per_kib", |values, us| values.append_us_per_kib = us),
    ("tokens_per_core_second", |values, us| values.tokens_per_core_second = 1e6 / us),
    ("window_us", |values, us| values.window_us = us),
    ("window_us_per_kib", |values, us| values.window_us_per_kib = us),
    ("window_cold_us", |values, us| values.window_cold_us = us),
    ("window_repeat_us", |values, us| values.window_repeat_us = us),
    ("frame_us", |values, us| values.frame_us = us),
];

/// Rounds over all values. They settle long before.
const SWEEPS: usize = 10_000;

/// Returns the values, and by how much they miss the worst point, as a share of what was measured.
pub(crate) fn fit(points: &[Point], idle_cores: f64) -> (Factors, f64) {
    let mut none = Factors { idle_cores, ..Factors::built_in() };
    SOUGHT.iter().for_each(|(_, set)| set(&mut none, 0.0));
    // All CPU is taken as a share of what was measured, so that calm points count as much as busy ones.
    let share = |point: &Point, factors: &Factors| {
        Cpu::of(&point.workload, &point.load, factors, 1, At::Peak).total_cores() / point.cores
    };
    let of_one_us = |(_, set): &(&str, Set)| {
        let mut one = none.clone();
        set(&mut one, 1.0);
        points.iter().map(|point| share(point, &one) - share(point, &none)).collect::<Vec<f64>>()
    };
    let columns: Vec<Vec<f64>> = SOUGHT.iter().map(of_one_us).collect();
    let mut missing: Vec<f64> = points.iter().map(|point| 1.0 - share(point, &none)).collect();
    let mut found = [0.0_f64; SOUGHT.len()];
    // Least squares: each value in turn is set to its optimum given the others, but not below 0.
    for _ in 0..SWEEPS {
        for (us, column) in found.iter_mut().zip(&columns) {
            let towards: f64 = column.iter().zip(&missing).map(|(one, missing)| one * missing).sum();
            let length: f64 = column.iter().map(|one| one * one).sum();
            let better = (*us + towards / length).max(0.0);
            missing.iter_mut().zip(column).for_each(|(missing, one)| *missing -= (better - *us) * one);
            *us = better;
        }
    }
    let mut factors = none;
    SOUGHT.iter().zip(found).for_each(|((_, set), us)| set(&mut factors, us));
    (factors, missing.iter().fold(0.0, |most: f64, missing| most.max(missing.abs())))
}
