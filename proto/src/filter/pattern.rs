//! Compiles the regular expressions of a filter, in bounded time and memory.

use std::convert::Infallible;

use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ast::parse::Parser;
use regex_syntax::ast::{self, Ast, ClassSetBinaryOp, ClassSetItem, Flag, Flags, Visitor};

/// The compiled size up to which a pattern is small.
const SMALL_BYTES_MAX: usize = 256 * 1024;

/// The maximum compiled size of a pattern. Each `\w` takes about 50 KB.
const LARGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The maximum number of large patterns in a filter.
const LARGE_PATTERNS_MAX: usize = 4;

/// The maximum number of classes that ignore case in a filter. Compiling one may visit every Unicode character.
const FOLDED_CLASSES_MAX: usize = 32;

/// Why a pattern is refused. Each message continues a sentence about the pattern.
#[derive(Debug, thiserror::Error)]
pub(super) enum PatternFault {
    #[error("is not a valid regular expression: {0}")]
    Syntax(String),
    #[error(
        "is too large: it compiles to more than {LARGE_BYTES_MAX} bytes; repeat less, or start with (?-u) for ASCII"
    )]
    TooLarge,
    #[error(
        "exceeds the limits of one filter: {LARGE_PATTERNS_MAX} large patterns, and {FOLDED_CLASSES_MAX} classes that \
         ignore case; start patterns with (?-u) for ASCII"
    )]
    TooMany,
}

/// What the patterns of one filter have used so far.
#[derive(Debug, Default)]
pub(super) struct Patterns {
    large_count: usize,
    folded_classes: usize,
    /// Whether a pattern needs Unicode's tables of cases or categories.
    needs_tables: bool,
}

impl Patterns {
    pub(super) fn compile(&mut self, pattern: &str) -> Result<Regex, PatternFault> {
        let tree = Parser::new().parse(pattern).map_err(|error| PatternFault::Syntax(error.kind().to_string()))?;
        let mode = Mode { ignores_case: false, is_unicode: true };
        let Ok(()) = ast::visit(&tree, Survey { patterns: self, mode, outer: Vec::new() });
        if self.folded_classes > FOLDED_CLASSES_MAX {
            return Err(PatternFault::TooMany);
        }
        match build(pattern, SMALL_BYTES_MAX) {
            Err(PatternFault::TooLarge) if self.large_count == LARGE_PATTERNS_MAX => Err(PatternFault::TooMany),
            Err(PatternFault::TooLarge) => {
                self.large_count += 1;
                build(pattern, LARGE_BYTES_MAX)
            }
            small => small,
        }
    }

    /// Checks whether one of the patterns is large, or needs Unicode's tables.
    pub(super) const fn are_extended(&self) -> bool {
        self.needs_tables || self.large_count > 0
    }
}

/// Finds out again why a pattern was refused, because the released error has no field for that.
pub(super) fn fault(pattern: &str) -> PatternFault {
    Patterns::default().compile(pattern).err().unwrap_or(PatternFault::TooMany)
}

fn build(pattern: &str, bytes_max: usize) -> Result<Regex, PatternFault> {
    RegexBuilder::new(pattern).size_limit(bytes_max).build().map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => PatternFault::TooLarge,
        // The cause follows a drawing of the pattern.
        error => PatternFault::Syntax(error.to_string().rsplit("\nerror: ").next().unwrap_or_default().to_owned()),
    })
}

/// The flags that apply at a place in a pattern.
#[derive(Clone, Copy)]
struct Mode {
    ignores_case: bool,
    is_unicode: bool,
}

/// Notes what a pattern uses.
struct Survey<'a> {
    patterns: &'a mut Patterns,
    mode: Mode,
    /// The modes outside the open groups.
    outer: Vec<Mode>,
}

impl Survey<'_> {
    fn set(&mut self, flags: &Flags) {
        self.mode.ignores_case = flags.flag_state(Flag::CaseInsensitive).unwrap_or(self.mode.ignores_case);
        self.mode.is_unicode = flags.flag_state(Flag::Unicode).unwrap_or(self.mode.is_unicode);
    }

    const fn folds(&self) -> bool {
        self.mode.ignores_case && self.mode.is_unicode
    }

    fn note_class(&mut self) {
        if self.folds() {
            self.patterns.needs_tables = true;
            self.patterns.folded_classes += 1;
        }
    }

    fn note_category(&mut self) {
        self.patterns.needs_tables = true;
        self.note_class();
    }
}

impl Visitor for Survey<'_> {
    type Output = ();
    type Err = Infallible;

    fn finish(self) -> Result<(), Infallible> {
        Ok(())
    }

    fn visit_pre(&mut self, tree: &Ast) -> Result<(), Infallible> {
        match tree {
            Ast::Group(group) => {
                self.outer.push(self.mode);
                if let Some(flags) = group.flags() {
                    self.set(flags);
                }
            }
            Ast::Flags(set) => self.set(&set.flags),
            Ast::Literal(_) if self.folds() => self.patterns.needs_tables = true,
            Ast::ClassBracketed(_) => self.note_class(),
            Ast::ClassUnicode(_) => self.note_category(),
            _ => {}
        }
        Ok(())
    }

    fn visit_post(&mut self, tree: &Ast) -> Result<(), Infallible> {
        if let Ast::Group(_) = tree {
            self.mode = self.outer.pop().unwrap_or(self.mode);
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        match item {
            ClassSetItem::Bracketed(_) => self.note_class(),
            ClassSetItem::Unicode(_) => self.note_category(),
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_binary_op_pre(&mut self, _: &ClassSetBinaryOp) -> Result<(), Infallible> {
        self.note_class();
        Ok(())
    }
}
