//! Estimates the work of making the classes of a regular expression ignore case.
//!
//! The `regex` crate visits every member of a class, once for each bracket around it, and none of its size limits bounds that.

use regex_syntax::ast::{self, Ast, ClassSet, ClassSetItem, Flag};
use regex_syntax::hir::{Class, HirKind};

/// The number of all characters. Visiting them takes a few milliseconds.
pub(crate) const ALL_CHARACTERS: usize = 0x11_0000;

/// At most how many characters are visited when `pattern` is compiled. An `i` flag counts for the whole pattern.
#[must_use]
pub fn case_folding_steps(pattern: &str) -> usize {
    if !pattern.contains("(?") {
        return 0;
    }
    let Ok(tree) = ast::parse::Parser::new().parse(pattern) else { return 0 };
    if !ignores_case(&tree) {
        return 0;
    }
    let mut count = Count { pattern, steps: 0 };
    count.visit(&tree);
    count.steps
}

fn children(tree: &Ast) -> &[Ast] {
    match tree {
        Ast::Repetition(repetition) => std::slice::from_ref(&repetition.ast),
        Ast::Group(group) => std::slice::from_ref(&group.ast),
        Ast::Alternation(choices) => &choices.asts,
        Ast::Concat(parts) => &parts.asts,
        _ => &[],
    }
}

fn ignores_case(tree: &Ast) -> bool {
    let flags = match tree {
        Ast::Flags(set) => Some(&set.flags),
        Ast::Group(group) => group.flags(),
        _ => None,
    };
    flags.is_some_and(|it| it.flag_state(Flag::CaseInsensitive) == Some(true))
        || children(tree).iter().any(ignores_case)
}

struct Count<'a> {
    pattern: &'a str,
    steps: usize,
}

impl Count<'_> {
    fn visit(&mut self, tree: &Ast) {
        match tree {
            Ast::ClassUnicode(class) => _ = self.unicode_class(class),
            Ast::ClassBracketed(class) => _ = self.brackets(class),
            other => children(other).iter().for_each(|child| self.visit(child)),
        }
    }

    /// Counts the folding of a class, which is negated afterwards. This and the following functions return its members.
    fn fold(&mut self, members: usize, is_negated: bool) -> usize {
        let members = members.min(ALL_CHARACTERS);
        self.steps += members;
        if is_negated { ALL_CHARACTERS } else { members }
    }

    fn brackets(&mut self, class: &ast::ClassBracketed) -> usize {
        let members = self.set(&class.kind);
        self.fold(members, class.negated)
    }

    fn unicode_class(&mut self, class: &ast::ClassUnicode) -> usize {
        let members = self.look_up(class.span);
        self.fold(if class.is_negated() { ALL_CHARACTERS - members } else { members }, class.is_negated())
    }

    fn set(&mut self, set: &ClassSet) -> usize {
        match set {
            ClassSet::Item(item) => self.item(item),
            ClassSet::BinaryOp(operation) => {
                let members = self.set(&operation.lhs) + self.set(&operation.rhs);
                self.steps += members;
                members.min(ALL_CHARACTERS)
            }
        }
    }

    fn item(&mut self, item: &ClassSetItem) -> usize {
        match item {
            ClassSetItem::Empty(_) | ClassSetItem::Literal(_) => 1,
            ClassSetItem::Range(range) => range.end.c as usize - range.start.c as usize + 1,
            ClassSetItem::Ascii(class) => self.fold(128, class.negated),
            ClassSetItem::Unicode(class) => self.unicode_class(class),
            ClassSetItem::Perl(class) => self.look_up(class.span),
            ClassSetItem::Bracketed(class) => self.brackets(class),
            ClassSetItem::Union(union) => union.items.iter().map(|item| self.item(item)).sum(),
        }
    }

    /// The members of a named class.
    fn look_up(&self, span: ast::Span) -> usize {
        match regex_syntax::parse(&self.pattern[span.start.offset..span.end.offset]).map(|it| it.into_kind())
        {
            Ok(HirKind::Class(Class::Unicode(class))) => class.iter().map(|range| range.len()).sum(),
            _ => 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bracket_around_a_wide_class_visits_all_characters() {
        for (pattern, visits) in [
            (r"[a-\x{10FFFF}]\p{Any}(?-i)", 0),
            (r"(?i)^[a-zа-я]+[^.]\W\pL\PL$", 0),
            (r"(?i:[\W_])", 1),
            (r"(?i)\p{Any}{9}", 1),
            (r"(?i)[[[^a]b]c]", 2),
            (r"(a|(?si)[[a-\x{10FFFF}]--b])", 3),
        ] {
            assert_eq!(
                (case_folding_steps(pattern) + ALL_CHARACTERS / 2) / ALL_CHARACTERS,
                visits,
                "{pattern}"
            );
        }
    }
}
