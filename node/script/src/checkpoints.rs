//! Adds checkpoints to compiled scripts.
//!
//! Luau can be interrupted only at calls, returns and loops. But a single operator takes
//! milliseconds if it concatenates, compares or converts a huge string, and a script can have
//! thousands of them in a row. So every instruction whose cost depends on its operands is preceded
//! by a checkpoint: a long jump of distance zero, at which Luau interrupts.
//!
//! An interrupt cannot see operands. So where the cost grows with a string, a *probe* takes the place
//! of the checkpoint: the assignment `vector[left] = right`, whose metamethod in `library.lua` charges
//! for the two values. Its return is the interrupt. Scripts have no other way to get a vector.
//!
//! The input is always the output of Luau's compiler at optimisation level 0. Any other version of
//! the format, and any instruction or constant that is not listed here, is rejected, so an update
//! of Luau that changes them fails the tests. The format is defined by `Bytecode.h` and
//! `lvmload.cpp` in Luau's sources.

/// The versions of the bytecode and of its type information.
const VERSIONS: [u8; 2] = [14, 3];
/// The opcode `JUMPX`, and the whole instruction if its distance is zero.
const CHECKPOINT: u32 = 67;
const LOADK: u32 = 5;
const SETTABLE: u32 = 14;
const CALL: u32 = 21;
/// A call that also counts its targets for native code, in a feedback slot. It becomes a `CALL`.
const CALLFB: u32 = 87;
const VECTOR_CONSTANT: u8 = 7;

/// What a probe charges for. The number is the `x` of its vector.
#[derive(Clone, Copy)]
enum Cost {
    /// Converting the operands to numbers.
    Conversion = 0,
    Comparison = 1,
    /// Building the result. This probe follows its instruction, which has any number of operands.
    Concatenation = 2,
}

/// The register and the constants that are added to a function for its probes.
#[derive(Clone, Copy)]
struct ProbeSlots {
    register: u32,
    first_constant: u32,
}

impl ProbeSlots {
    const COSTS: [Cost; 3] = [Cost::Conversion, Cost::Comparison, Cost::Concatenation];

    fn after(registers: u8, constants: usize) -> Option<Self> {
        (registers < u8::MAX && constants + Self::COSTS.len() <= 1 << 15)
            .then_some(Self { register: registers.into(), first_constant: constants as u32 })
    }

    /// Returns the probe for the instruction in `words`, if it needs one.
    fn probe(self, words: &[u32]) -> Option<(Cost, [u32; 2])> {
        let [opcode, a, b, c] = words[0].to_le_bytes().map(u32::from);
        let (cost, left, right) = match opcode {
            // Arithmetic. The probe's own register stands in for a constant or missing operand.
            33..=38 | 81 => (Cost::Conversion, b, c),
            39..=44 | 51 | 82 => (Cost::Conversion, b, self.register),
            71 | 72 => (Cost::Conversion, c, self.register),
            // The limit and the start of FORNPREP.
            56 => (Cost::Conversion, a, a + 2),
            // Comparisons of order. Equal strings are the same object.
            28 | 29 | 31 | 32 => (Cost::Comparison, a, words[1]),
            49 => (Cost::Concatenation, a, self.register),
            _ => return None,
        };
        let load = LOADK | self.register << 8 | (self.first_constant + cost as u32) << 16;
        Some((cost, [load, SETTABLE | right << 8 | self.register << 16 | left << 24]))
    }
}

/// Where an instruction keeps the distance of its jump.
#[derive(Clone, Copy)]
enum Jump {
    None,
    /// The top 8 bits, unsigned.
    Skip,
    /// The top 16 bits.
    Short,
    /// The top 24 bits.
    Long,
}

/// Returns an instruction's length in words, its kind of jump, and whether it needs a checkpoint.
fn classify(instruction: u32) -> Option<(usize, Jump, bool)> {
    Some(match instruction & 0xff {
        // Loads, moves, upvalues, closures, calls, returns and logic.
        0 | 2 | 4..=6 | 9..=11 | 19 | 21 | 22 | 45..=48 | 50 | 54 | 64 | 65 | 70 => {
            (1, Jump::None, false)
        }
        // Globals, NAMECALL, NEWTABLE, SETLIST, LOADKX.
        7 | 8 | 20 | 53 | 55 | 66 | CALLFB => (2, Jump::None, false),
        // Table accesses, arithmetic, CONCAT, LENGTH, GETVARARGS.
        13 | 14 | 17 | 18 | 33..=44 | 49 | 51 | 52 | 63 | 71 | 72 | 81 | 82 => {
            (1, Jump::None, true)
        }
        // Table accesses by a constant name.
        15 | 16 => (2, Jump::None, true),
        // LOADB.
        3 => (1, Jump::Skip, false),
        // Plain jumps, tests of truth, and loops.
        23..=26 | 57 | 59 | 61 | 76 => (1, Jump::Short, false),
        // FORGLOOP and comparisons with a constant.
        58 | 77..=80 => (2, Jump::Short, false),
        // Comparisons.
        27..=32 => (2, Jump::Short, true),
        // FORNPREP, which converts strings to numbers.
        56 => (1, Jump::Short, true),
        CHECKPOINT => (1, Jump::Long, false),
        _ => return None,
    })
}

/// Returns `bytecode` with checkpoints, or `None` if it contains something unknown or the
/// checkpoints make a jump too long.
pub(crate) fn insert(bytecode: &[u8]) -> Option<Vec<u8>> {
    let mut input = Reader(bytecode);
    if input.take(2)? != VERSIONS {
        return None;
    }
    for _string in 0..input.varint()? {
        input.length_prefixed()?;
    }
    // The list of userdata type names must be empty.
    input.expect_zero()?;
    let functions = input.varint()?;
    let mut output = input.consumed_since(bytecode).to_vec();
    for _ in 0..functions {
        let rewritten = rewrite_function(Reader(input.length_prefixed()?))?;
        write_varint(&mut output, rewritten.len());
        output.extend(rewritten);
    }
    output.extend(input.0);
    Some(output)
}

fn rewrite_function(mut input: Reader) -> Option<Vec<u8>> {
    let start = input.0;
    // Skip the stack size, parameter and upvalue counts, variadic marker and flags, then the types.
    let registers = input.take(5)?[0];
    input.length_prefixed()?;
    let mut output = input.consumed_since(start).to_vec();
    let code: Vec<u32> = (0..input.varint()?).map(|_| input.word()).collect::<Option<_>>()?;

    let mut constant_count = input.varint()?;
    let start = input.0;
    for _ in 0..constant_count {
        skip_constant(&mut input)?;
    }
    let mut constants = input.consumed_since(start).to_vec();
    let start = input.0;
    // Skip the inner functions, the first line and the name.
    for _ in 0..input.varint()? + 2 {
        input.varint()?;
    }
    let unchanged = input.consumed_since(start);
    let lines = read_lines(&mut input, code.len())?;
    // Local names and the feedback slots of calls would refer to the old code positions.
    input.expect_zero()?;
    for _slot in 0..input.varint()? {
        input.expect_zero()?;
        input.varint()?;
    }

    let probed = ProbeSlots::after(registers, constant_count)
        .and_then(|slots| rewrite(&code, &lines, Some(slots)));
    if probed.is_some() {
        output[0] = registers + 1;
        for cost in ProbeSlots::COSTS {
            constant_count += 1;
            constants.push(VECTOR_CONSTANT);
            constants.extend([f32::from(cost as u8), 0.0, 0.0, 0.0].map(f32::to_le_bytes).concat());
        }
    }
    // A function without room for probes still runs, under the limits on steps and CPU time.
    let (code, lines) = probed.or_else(|| rewrite(&code, &lines, None))?;
    write_varint(&mut output, code.len());
    output.extend(code.iter().flat_map(|word| word.to_le_bytes()));
    write_varint(&mut output, constant_count);
    output.extend(constants);
    output.extend(unchanged);
    write_lines(&mut output, &lines);
    output.extend([0, 0]);
    output.extend(input.0);
    Some(output)
}

fn skip_constant(input: &mut Reader) -> Option<()> {
    match input.take(1)? {
        // Nil, a boolean, a number.
        [0] => {}
        [1] => _ = input.take(1)?,
        [2] => _ = input.take(8)?,
        // A string, a closure.
        [3 | 6] => _ = input.varint()?,
        // The keys of a table, without or with values.
        [kind @ (5 | 8)] => {
            for _ in 0..input.varint()? {
                input.varint()?;
                input.take(if *kind == 8 { 4 } else { 0 })?;
            }
        }
        _ => return None,
    }
    Some(())
}

/// Returns the code with checkpoints inserted, and the source line of each word.
fn rewrite(code: &[u32], lines: &[u32], slots: Option<ProbeSlots>) -> Option<(Vec<u32>, Vec<u32>)> {
    let (mut new_code, mut new_lines, mut jumps) = (Vec::new(), Vec::new(), Vec::new());
    // The new jump target for each instruction, which is its checkpoint if it has one.
    let mut new_positions = vec![None; code.len()];
    let mut at = 0;
    while let Some(&instruction) = code.get(at) {
        let (words, jump, costly) = classify(instruction)?;
        new_positions[at] = Some(new_code.len());
        let call = [instruction & !0xff | CALL];
        let original = if instruction & 0xff == CALLFB { &call } else { code.get(at..at + words)? };
        let probe = slots.and_then(|slots| slots.probe(original));
        let (before, after): (&[u32], &[u32]) = match &probe {
            Some((Cost::Concatenation, probe)) => (&[], probe),
            Some((_, probe)) => (probe, &[]),
            None if costly => (&[CHECKPOINT], &[]),
            None => (&[], &[]),
        };
        new_code.extend(before);
        jumps.push((at, new_code.len(), jump));
        new_code.extend(original.iter().chain(after));
        new_lines.resize(new_code.len(), *lines.get(at)?);
        at += words;
    }
    for (old, new, jump) in jumps {
        let (shift, distance, allowed_range) = match jump {
            Jump::None => continue,
            Jump::Skip => (24, (code[old] >> 24) as i32, 0..1 << 8),
            Jump::Short => (16, code[old] as i32 >> 16, -(1 << 15)..1 << 15),
            Jump::Long => (8, code[old] as i32 >> 8, -(1 << 23)..1 << 23),
        };
        let target = (*new_positions.get((old + 1).checked_add_signed(distance as isize)?)?)?;
        let distance = target as i32 - (new as i32 + 1);
        if !allowed_range.contains(&distance) {
            return None;
        }
        new_code[new] = code[old] & ((1 << shift) - 1) | (distance as u32) << shift;
    }
    Some((new_code, new_lines))
}

/// Reads line numbers. They are stored as an offset per word and a base per span of words, both
/// delta-encoded.
fn read_lines(input: &mut Reader, words: usize) -> Option<Vec<u32>> {
    let [1, span_bits] = *input.take(2)? else { return None };
    let (mut base, mut offset) = (0u32, 0u8);
    let mut lines = Vec::with_capacity(words);
    for span in input.take(words)?.chunks(1usize.checked_shl(span_bits.into())?) {
        base = base.wrapping_add(input.word()?);
        for difference in span {
            offset = offset.wrapping_add(*difference);
            lines.push(base.wrapping_add(offset.into()));
        }
    }
    Some(lines)
}

/// Writes line numbers with spans of one word, so that every offset is zero.
fn write_lines(output: &mut Vec<u8>, lines: &[u32]) {
    output.extend([1, 0]);
    output.resize(output.len() + lines.len(), 0);
    let mut last = 0;
    for &line in lines {
        output.extend(line.wrapping_sub(last).to_le_bytes());
        last = line;
    }
}

fn write_varint(output: &mut Vec<u8>, mut count: usize) {
    while count >= 0x80 {
        output.push(count as u8 | 0x80);
        count >>= 7;
    }
    output.push(count as u8);
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.0.split_off(..bytes)
    }

    fn expect_zero(&mut self) -> Option<()> {
        (self.take(1)? == [0]).then_some(())
    }

    fn word(&mut self) -> Option<u32> {
        Some(u32::from_le_bytes(self.take(4)?.try_into().ok()?))
    }

    /// Reads an unsigned LEB128 number.
    fn varint(&mut self) -> Option<usize> {
        let mut count = 0;
        for shift in (0..32).step_by(7) {
            let byte = self.take(1)?[0];
            count |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(count);
            }
        }
        None
    }

    fn length_prefixed(&mut self) -> Option<&'a [u8]> {
        let bytes = self.varint()?;
        self.take(bytes)
    }

    /// Returns the bytes read since the remaining input was `start`.
    fn consumed_since(&self, start: &'a [u8]) -> &'a [u8] {
        &start[..start.len() - self.0.len()]
    }
}
