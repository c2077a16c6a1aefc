//! Fuzzer input read as a series of choices, one byte each. An exhausted input yields the first alternative.

/// Boundary values of the integer types and of the ranges that commands accept.
const BOUNDARIES: [u64; 10] = [
    u64::MAX,
    u64::MAX - 1,
    0,
    1,
    i64::MAX as u64,
    i64::MAX as u64 + 1,
    i64::MAX as u64 / 2,
    i64::MAX as u64 / 2 - 1,
    u32::MAX as u64,
    u32::MAX as u64 + 1,
];

pub(super) struct Choices<'a> {
    bytes: &'a [u8],
}

impl<'a> Choices<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Choices<'a> {
        Choices { bytes }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Derives a number below `end` from the input.
    pub(super) fn below(&mut self, end: u8) -> u8 {
        self.bytes.split_off_first().map_or(0, |byte| byte % end)
    }

    pub(super) fn flag(&mut self) -> bool {
        self.below(2) == 1
    }

    /// True for one input byte in 16.
    pub(super) fn is_rare(&mut self) -> bool {
        self.below(16) == 15
    }

    pub(super) fn of<T: Copy>(&mut self, alternatives: &[T]) -> T {
        let count = u8::try_from(alternatives.len()).expect("few alternatives");
        alternatives[usize::from(self.below(count))]
    }

    /// Usually returns `fitting`; otherwise returns an adjacent or boundary value.
    pub(super) fn near(&mut self, fitting: u64) -> u64 {
        match self.below(16) {
            0..=12 => fitting,
            13 => self.of(&[fitting.wrapping_add(1), fitting.wrapping_sub(1)]),
            _ => self.of(&BOUNDARIES),
        }
    }

    /// Usually returns a number in `first..=last`; otherwise behaves like [`Choices::near`].
    pub(super) fn within(&mut self, first: u8, last: u8) -> u64 {
        let fitting = first + self.below(last - first + 1);
        self.near(fitting.into())
    }

    /// Generates 1 to `count_max` items from the input.
    pub(super) fn some<T>(
        &mut self,
        count_max: u8,
        mut item: impl FnMut(&mut Self) -> T,
    ) -> Vec<T> {
        (0..=self.below(count_max)).map(|_| item(self)).collect()
    }
}
