//! Generates a case from a seed: cluster size, faults and workload.

use jindou_core::entry::FORMAT;

use crate::{faults::Trouble, link::Capacity, planted::Planted, runtime::Dice, workload::Habit};

/// How the nodes are first started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beginning {
    /// All nodes simultaneously.
    Together,
    /// One after the other, up to minutes apart.
    Apart,
    /// Only the first node serves clients until [`FaultScenario::Grow`] adds the others.
    Alone,
    /// All nodes at once, with crashes during bootstrap.
    Dying,
}

/// The parameters of one run. Everything else is generated from the seed on demand, so a shrunk
/// case stays similar to the original.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Case {
    pub seed: u64,
    pub node_count: usize,
    pub slot_count: u16,
    pub beginning: Beginning,
    /// The faults to inject, in order.
    pub troubles: Vec<Trouble>,
    /// Client behaviour in addition to sending and reading.
    pub habits: Vec<Habit>,
    /// Maximum clients of each kind.
    pub client_count_max: usize,
    /// The number of ready tasks among which the scheduler picks randomly.
    pub spread: usize,
    /// Flow control limits are so small that ordinary workloads reach them.
    pub has_tiny_limits: bool,
    pub planted: Option<Planted>,
}

impl Case {
    pub fn of(seed: u64) -> Self {
        let (mut case, mut rng) = (Self::unconstrained(seed), Dice::of(seed, "flow control"));
        case.has_tiny_limits = rng.chance(50);
        if rng.chance(10) && case.allows(Habit::Bursts) {
            case.habits.push(Habit::Bursts);
        }
        case
    }

    /// Like [`Self::from_seed`], with default limits, unlimited links and no bursts.
    pub fn unconstrained(seed: u64) -> Self {
        let mut dice = Dice::of(seed, "case");
        let node_count = *dice.pick(&[1, 3, 3, 3, 3, 3, 3, 5]);
        let slot_count = u16::try_from(dice.between(1, 3)).expect("few");
        // Restricting a run to a few fault kinds makes their interactions more frequent.
        let kinds: Vec<Trouble> =
            (0..1 + dice.below(3)).map(|_| *dice.pick(&Trouble::ALL)).collect();
        let mut troubles: Vec<Trouble> =
            (0..1 + dice.below(3)).map(|_| *dice.pick(&kinds)).collect();
        let spread = *dice.pick(&[1, 1, 2, 8, 64]);
        if dice.chance(10) {
            troubles.insert(dice.below(troubles.len() + 1), Trouble::Upgrade);
        }
        let mut begins = Dice::of(seed, "begins");
        let beginning = match begins.below(10) {
            0 if node_count > 1 => Beginning::Alone,
            0..=2 => Beginning::Apart,
            9 => Beginning::Dying,
            _ => Beginning::Together,
        };
        if beginning == Beginning::Alone {
            troubles.insert(0, Trouble::Grow);
        }
        let mut chances = Dice::of(seed, "habits");
        let mut habits = Habit::COMMON.to_vec();
        habits.retain(|_| chances.chance(25));
        if troubles.contains(&Trouble::Upgrade) {
            // Older releases behave differently for most features.
            habits.clear();
        }
        Self {
            seed,
            node_count,
            slot_count,
            beginning,
            troubles,
            habits,
            client_count_max: usize::MAX,
            spread,
            has_tiny_limits: false,
            planted: None,
        }
    }

    /// The case for a seed, with an injected bug that the checker should detect.
    pub fn planted(seed: u64, planted: Planted) -> Self {
        let mut case = Self { planted: Some(planted), ..Self::unconstrained(seed) };
        let habit = planted.habit().filter(|habit| !case.habits.contains(habit));
        case.habits.extend(habit.filter(|habit| case.allows(*habit)));
        case
    }

    fn allows(&self, habit: Habit) -> bool {
        // Bursts need scaled-down links, which large payloads do not fit.
        let conflicts = habit == Habit::Bursts && self.habits.contains(&Habit::Large);
        !conflicts && !self.troubles.contains(&Trouble::Upgrade)
    }

    /// The limits of the links; `None`: unlimited.
    pub fn link_capacity(&self) -> Option<Capacity> {
        let is_bounded = self.has_tiny_limits || self.habits.contains(&Habit::Bursts);
        is_bounded.then_some(if self.habits.contains(&Habit::Large) {
            Capacity { bandwidth: 100_000_000, buffer_size: 64 << 20 }
        } else {
            Capacity { bandwidth: 2_000_000, buffer_size: 256 << 10 }
        })
    }

    /// The newest entry format supported by the nodes' initial release.
    pub fn first_format(&self) -> u8 {
        if self.troubles.contains(&Trouble::Upgrade) { 1 } else { FORMAT }
    }

    /// Shrink candidates, largest reductions first.
    pub fn smaller(&self) -> Vec<Self> {
        let mut all = Vec::new();
        if self.beginning == Beginning::Dying {
            all.push(Self { beginning: Beginning::Together, ..self.clone() });
        }
        let first = usize::from(self.beginning == Beginning::Alone);
        for place in first..self.troubles.len() {
            let mut less = self.clone();
            less.troubles.remove(place);
            all.push(less);
        }
        for place in 0..self.habits.len() {
            let mut less = self.clone();
            less.habits.remove(place);
            all.push(less);
        }
        if self.has_tiny_limits {
            all.push(Self { has_tiny_limits: false, ..self.clone() });
        }
        if self.client_count_max > 1 {
            let client_count_max = self.client_count_max.min(4) - 1;
            all.push(Self { client_count_max, ..self.clone() });
        }
        if self.slot_count > 1 {
            all.push(Self { slot_count: self.slot_count - 1, ..self.clone() });
        }
        if self.node_count > 3 {
            all.push(Self { node_count: 3, ..self.clone() });
        }
        if self.spread > 1 {
            all.push(Self { spread: 1, ..self.clone() });
        }
        all
    }
}
