//! Inserts checks of the time limit into bytecode.
//!
//! Luau checks only at calls, returns and the ends of loops. But almost any instruction can take a
//! tenth of a second: it may copy or compare a string of many MiB, convert one to a number, or call
//! a built-in function as a metamethod. So a *checkpoint* goes wherever more than [`MAX_COST`] such
//! instructions could run without a check. It is a `JUMPBACK` to the next instruction.
//!
//! Luau also writes a number in a concatenation with up to 17 digits, and Lua 5.1 with 14. So each
//! concatenation first passes its operands through the global function [`OPERANDS`].
//!
//! The format is that of Luau's `Bytecode.h` and `lvmload.cpp`. Another version or an unknown
//! instruction is refused, so an upgrade of Luau that changes them fails every test of scripts.

use crate::resp::binary::{put_number, put_string};

/// The versions of the bytecode and of its type information.
const VERSIONS: [u8; 2] = [14, 3];
/// The cost of the instructions that may run between two checks.
const MAX_COST: u8 = 4;
/// The most operands of one concatenation. Each of them can call a metamethod. [`OPERANDS`] takes
/// as many.
const MAX_OPERANDS: u32 = 6;

/// The name of a global that no script can declare or spell.
pub const OPERANDS: &str = "..";

const MOVE: u32 = 6;
const GETGLOBAL: u32 = 7;
const CALL: u32 = 21;
const JUMP: u32 = 23;
const JUMPBACK: u32 = 24;
const CONCAT: u32 = 49;
const JUMPX: u32 = 67;
const CALLFB: u32 = 87;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// Takes constant time, or must stay next to the instruction before it.
    Cheap,
    Costly,
    /// Luau checks the time before it.
    Checked,
}

/// An opcode's kind, its length in words, and whether its upper 16 bits are a jump offset.
fn describe(opcode: u32) -> Option<(Kind, usize, bool)> {
    use Kind::{Cheap, Checked, Costly};
    Some(match opcode {
        // NOP, LOADNIL to MOVE, upvalues, NEWCLOSURE, AND to ORK, NOT, DUPCLOSURE, PREPVARARGS and
        // CAPTURE. LOADB can skip an instruction, but only another LOADB.
        0 | 2..=6 | 9..=11 | 19 | 45..=48 | 50 | 64 | 65 | 70 => (Cheap, 1, false),
        // GETGLOBAL, NAMECALL (a CALL follows), NEWTABLE, SETLIST and LOADKX.
        7 | 20 | 53 | 55 | 66 => (Cheap, 2, false),
        // JUMP, JUMPIF and JUMPIFNOT.
        JUMP | 25 | 26 => (Cheap, 1, true),
        // JUMPXEQKNIL to JUMPXEQKS.
        77..=80 => (Cheap, 2, true),
        // Indexing, arithmetic, MINUS, LENGTH, DUPTABLE and GETVARARGS.
        13 | 14 | 17 | 18 | 33..=44 | CONCAT | 51 | 52 | 54 | 63 | 71 | 72 | 81 | 82 => {
            (Costly, 1, false)
        }
        // SETGLOBAL, GETTABLEKS and SETTABLEKS.
        8 | 15 | 16 => (Costly, 2, false),
        // Comparisons.
        27..=32 => (Costly, 2, true),
        // FORNPREP and the three FORGPREP.
        56 | 59 | 61 | 76 => (Costly, 1, true),
        // CALL and RETURN.
        21 | 22 | JUMPX => (Checked, 1, false),
        CALLFB => (Checked, 2, false),
        // FORNLOOP.
        JUMPBACK | 57 => (Checked, 1, true),
        // FORGLOOP.
        58 => (Checked, 2, true),
        _ => return None,
    })
}

struct Instruction {
    word: u32,
    extra: Option<u32>,
    line: i32,
    /// The place in the original code to which it jumps.
    target: Option<usize>,
    /// Whether the offset may outgrow 16 bits. The jump then goes by way of a `JUMPX`.
    is_far: bool,
}

impl Instruction {
    fn plain(word: u32, line: i32) -> Self {
        Self { word, extra: None, line, target: None, is_far: false }
    }

    fn len(&self) -> usize {
        1 + usize::from(self.extra.is_some()) + 2 * usize::from(self.is_far)
    }
}

/// A function's instructions, with checkpoints.
struct Code {
    instructions: Vec<Instruction>,
    /// For each place in the original code, the index of the instruction that now begins there.
    indexes: Vec<usize>,
}

/// Splits a concatenation into short ones. Like the original, they work from right to left.
fn split_concat(word: u32) -> Vec<u32> {
    let [_, result, first, mut last] = word.to_le_bytes().map(u32::from);
    let concat = |result, first, last| CONCAT | result << 8 | first << 16 | last << 24;
    let mut words = Vec::new();
    while last >= first + MAX_OPERANDS {
        let middle = last + 1 - MAX_OPERANDS;
        words.push(concat(middle, middle, last));
        last = middle;
    }
    words.push(concat(result, first, last));
    words
}

/// The instructions that replace the operands of a concatenation by the results of [`OPERANDS`],
/// whose name is this constant. The operands are the highest registers in use, and move up by one
/// to make room for the function.
fn convert_operands(concat: u32, constant: u32, line: i32) -> impl Iterator<Item = Instruction> {
    let [_, _, first, last] = concat.to_le_bytes().map(u32::from);
    let size = last - first + 2;
    let moves = (first..=last).rev();
    let moves = moves.map(|from| (MOVE | (from + 1) << 8 | from << 16, None));
    let call = [
        (GETGLOBAL | first << 8, Some(constant)),
        (CALL | first << 8 | size << 16 | size << 24, None),
    ];
    moves
        .chain(call)
        .map(move |(word, extra)| Instruction { extra, ..Instruction::plain(word, line) })
}

impl Code {
    /// `operands` is the constant that names [`OPERANDS`]; `None` if no register is left for it.
    fn with_checkpoints(words: &[u32], lines: &[i32], operands: Option<u32>) -> Option<Self> {
        let mut instructions = Vec::new();
        let mut indexes = vec![0; words.len()];
        // The highest cost since a check with which a jump arrives. Every backward jump checks, so
        // one pass finds it.
        let mut arriving = vec![0; words.len()];
        let mut place = 0;
        let mut cost = 0;

        while let Some(&word) = words.get(place) {
            let opcode = word & 0xff;
            let (kind, len, is_jump) = describe(opcode)?;
            let target = match opcode {
                JUMPX => Some((place + 1).checked_add_signed((word as i32 >> 8) as isize)?),
                _ if is_jump => Some((place + 1).checked_add_signed((word as i32 >> 16) as isize)?),
                _ => None,
            };

            let plain = |word| Instruction::plain(word, lines[place]);
            indexes[place] = instructions.len();
            cost = cost.max(arriving[place]);
            let parts = (opcode == CONCAT).then(|| split_concat(word));
            for &word in parts.as_deref().unwrap_or(&[word]) {
                let own = match opcode {
                    CONCAT => ((word >> 24) as u8 - (word >> 16) as u8).div_ceil(2),
                    _ => u8::from(kind != Kind::Cheap),
                };
                if let Some(constant) = operands.filter(|_| opcode == CONCAT) {
                    instructions.extend(convert_operands(word, constant, lines[place]));
                    cost = 0;
                } else if kind == Kind::Checked {
                    cost = 0;
                } else if cost + own > MAX_COST {
                    instructions.push(plain(JUMPBACK));
                    cost = 0;
                }
                cost += own;
                instructions.push(match opcode {
                    // Its feedback slot names a place in the code, and only guides native code.
                    CALLFB => plain(word & !0xff | CALL),
                    _ => Instruction {
                        extra: words.get(place + 1).copied().filter(|_| len == 2),
                        target,
                        ..plain(word)
                    },
                });
            }

            if let Some(target) = target {
                arriving[target] = cost.max(*arriving.get(target)?);
            }
            place += len;
        }
        Some(Self { instructions, indexes })
    }

    /// The words and their lines.
    fn assemble(mut self) -> Option<Vec<(u32, i32)>> {
        // An instruction has at most four words.
        const NEAR: usize = i16::MAX as usize / 4 - 1;

        let mut places = Vec::with_capacity(self.instructions.len());
        let mut len = 0;
        for (index, instruction) in self.instructions.iter_mut().enumerate() {
            let distance = instruction.target.map_or(0, |to| self.indexes[to].abs_diff(index));
            instruction.is_far = distance > NEAR && instruction.word & 0xff != JUMPX;
            places.push(len);
            len += instruction.len();
        }

        // The offset of `JUMPX` has 24 bits.
        let mut out = (len < 1 << 23).then(|| Vec::with_capacity(len))?;
        for instruction in &self.instructions {
            let target = instruction.target.map(|to| places[self.indexes[to]]);
            let offset = |from: usize| target.map(|to| to.wrapping_sub(from + 1) as u32);
            let word = match offset(out.len()) {
                None => instruction.word,
                Some(offset) if instruction.word & 0xff == JUMPX => JUMPX | offset << 8,
                Some(_) if instruction.is_far => {
                    out.push((JUMP | 1 << 16, instruction.line));
                    out.push((JUMPX | offset(out.len())? << 8, instruction.line));
                    instruction.word & 0xffff | (-2_i32 as u32) << 16
                }
                Some(offset) => instruction.word & 0xffff | offset << 16,
            };
            out.push((word, instruction.line));
            out.extend(instruction.extra.map(|extra| (extra, instruction.line)));
        }
        Some(out)
    }
}

/// The bytecode that is not read yet.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn bytes(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    fn number(&mut self) -> Option<usize> {
        let len = self.0.iter().take(5).position(|byte| *byte < 128)? + 1;
        let digits = self.bytes(len)?.iter().rev();
        Some(digits.fold(0, |number, byte| number << 7 | usize::from(byte & 127)))
    }

    fn words(&mut self, count: usize) -> Option<Vec<u32>> {
        let (words, _) = self.bytes(4 * count)?.as_chunks();
        Some(words.iter().copied().map(u32::from_le_bytes).collect())
    }

    /// Skips a count, and as many items.
    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Option<T>) -> Option<()> {
        (0..self.number()?).try_for_each(|_| item(self).map(drop))
    }

    /// Returns the bytes that `skip` reads.
    fn span<T>(&mut self, skip: impl FnOnce(&mut Self) -> Option<T>) -> Option<&'a [u8]> {
        let start = self.0;
        skip(self).map(|_| &start[..start.len() - self.0.len()])
    }

    fn skip_constant(&mut self) -> Option<()> {
        match self.byte()? {
            // 0 is nil, 1 a boolean, and 2 a number.
            0 => Some(()),
            1 => self.byte().map(drop),
            2 => self.bytes(8).map(drop),
            // A string or a function.
            3 | 6 => self.number().map(drop),
            // A table's keys, without and with values.
            5 => self.list(Self::number),
            8 => self.list(|reader| reader.number().and_then(|_| reader.bytes(4))),
            _ => None,
        }
    }

    /// The line of each of a function's words.
    fn lines(&mut self, len: usize) -> Option<Vec<i32>> {
        self.byte().filter(|has_lines| *has_lines == 1)?;
        let shift = self.byte()?;
        let steps = self.bytes(len)?;
        let mut bases = self.words((len.checked_sub(1)? >> shift) + 1)?;
        for place in 1..bases.len() {
            bases[place] = bases[place].wrapping_add(bases[place - 1]);
        }

        let mut offset = 0_u8;
        let line = |(place, step): (usize, &u8)| {
            offset = offset.wrapping_add(*step);
            bases[place >> shift] as i32 + i32::from(offset)
        };
        Some(steps.iter().enumerate().map(line).collect())
    }
}

/// `name` is the number of the string [`OPERANDS`].
fn rewrite_function(mut input: Reader<'_>, name: usize) -> Option<Vec<u8>> {
    let registers = input.byte()?;
    let mut out = vec![registers.saturating_add(1)];
    // The other sizes and flags, and the type information.
    out.extend(input.span(|reader| reader.bytes(4).and_then(|_| reader.list(Reader::byte)))?);

    let len = input.number()?;
    let words = input.words(len)?;
    let count = input.number()?;
    let constants = input.span(|reader| (0..count).try_for_each(|_| reader.skip_constant()))?;
    // The inner functions, the first line and the name.
    let middle = input.span(|reader| {
        reader.list(Reader::number)?;
        reader.number().and_then(|_| reader.number())
    })?;

    let operands = (registers < u8::MAX).then_some(count as u32);
    let code = Code::with_checkpoints(&words, &input.lines(len)?, operands)?.assemble()?;
    // The names of local variables would refer to places in the code.
    input.byte().filter(|has_names| *has_names == 0)?;
    // The feedback slots.
    input.list(|reader| reader.byte().and_then(|_| reader.number()))?;

    put_number(&mut out, code.len() as u64);
    out.extend(code.iter().flat_map(|(word, _)| word.to_le_bytes()));

    put_number(&mut out, count as u64 + 1);
    out.extend(constants);
    // The added constant is a string (tag 3).
    out.push(3);
    put_number(&mut out, name as u64);
    out.extend(middle);

    // Each word gets a base line of its own, and no offset from it.
    out.extend([1, 0]);
    out.resize(out.len() + code.len(), 0);
    let mut previous = 0;
    for (_, line) in code {
        out.extend((line - std::mem::replace(&mut previous, line)).to_le_bytes());
    }
    // No names and no feedback slots. What remains is the cost of inlining the function.
    out.extend([0, 0]);
    out.extend(input.0);
    Some(out)
}

/// Returns the bytecode with checkpoints; `None` if it is not in the expected format.
pub fn insert(bytecode: &[u8]) -> Option<Vec<u8>> {
    let mut input = Reader(bytecode);
    let mut out = Vec::new();
    out.extend(input.bytes(2).filter(|versions| *versions == VERSIONS)?);

    let strings = input.number()?;
    put_number(&mut out, strings as u64 + 1);
    for _ in 0..strings {
        out.extend(input.span(|reader| reader.number().and_then(|len| reader.bytes(len)))?);
    }
    put_string(&mut out, OPERANDS.as_bytes());

    // The list of userdata types is empty.
    out.push(input.byte().filter(|end| *end == 0)?);
    let functions = input.number()?;
    put_number(&mut out, functions as u64);
    for _ in 0..functions {
        let function = input.number().and_then(|len| input.bytes(len))?;
        put_string(&mut out, &rewrite_function(Reader(function), strings + 1)?);
    }

    // The number of the main function.
    out.extend(input.span(Reader::number)?);
    input.0.is_empty().then_some(out)
}
