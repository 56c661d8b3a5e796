//! Parses the structure of a query: its operators, brackets, words and attributes.
//!
//! ```text
//! dialect 2   union := intersection ("|" intersection)*     intersection := unary+
//! dialect 1   intersection := union+                         union := unary ("|" unary)*
//! unary   := ("-" | "~") unary | primary ("=>" "{" attributes "}")*
//! primary := "(" query ")" | "@" field ":" clause | phrase | word | pattern | "*"
//! ```
//!
//! In dialect 1, words that follow each other are one primary. A clause that has only stop words is `None`, and is left out.

use super::{Node, Pattern, Proximity, Query, Sought, Syntax, Terms, scanner::Scanner};
use crate::{
    definition::{Definition, Field, TextFields},
    error::{Error, check_limit},
    index::document::{STEM, WORD},
    text::{self, lower},
    words::{named, parse_number},
};

const DEPTH_MAX: usize = 64;
const CLAUSES_MAX: usize = 100_000;
const PATTERNS_MAX: usize = 1024;
/// The number of patterns that a fuzzy word counts as, for the work of compiling it.
const PATTERNS_PER_FUZZY: usize = 32;

pub(super) type Parsed = Result<Option<Node>, Error>;

pub(super) struct Parser<'a> {
    pub scanner: Scanner<'a>,
    pub definition: &'a Definition,
    pub syntax: &'a Syntax,
    pub balls: Vec<(Sought, f64)>,
    depth: usize,
    clauses: usize,
    patterns: usize,
}

impl Query {
    pub fn parse(text: &[u8], definition: &Definition, syntax: &Syntax) -> Result<Self, Error> {
        let scanner = Scanner::new(text, syntax);
        let mut parser =
            Parser { scanner, definition, syntax, balls: Vec::new(), depth: 0, clauses: 0, patterns: 0 };
        let is_searched =
            |field: &Field| syntax.fields.as_ref().is_none_or(|names| names.contains(&field.name));
        let root = match parser.scanner.peek_clause() {
            Some(_) => parser.query(definition.text_fields(is_searched))?.unwrap_or(Node::Nothing),
            None => Node::Nothing,
        };
        let nearest = parser.scanner.take("=>").then(|| parser.nearest()).transpose()?;
        if parser.scanner.peek_clause().is_some() {
            return Err(parser.scanner.expected("the end of the query"));
        }
        let Parser { balls, clauses, .. } = parser;
        Ok(Self { root, balls, nearest, clauses })
    }
}

fn joined(mut nodes: Vec<Node>, join: impl FnOnce(Vec<Node>) -> Node) -> Option<Node> {
    if nodes.len() > 1 { Some(join(nodes)) } else { nodes.pop() }
}

impl Parser<'_> {
    fn all_of(&self, nodes: Vec<Node>) -> Option<Node> {
        // Libraries put each operator in brackets. Without terms those mean nothing, and a flat list has its rarest clause sooner.
        let flat = nodes.into_iter().flat_map(|node| match node {
            Node::And(inner, _) if !inner.iter().any(Node::has_terms) => inner,
            node => vec![node],
        });
        joined(flat.collect(), |nodes| Node::And(nodes, self.syntax.proximity))
    }

    fn is_first_dialect(&self) -> bool {
        self.syntax.dialect == 1
    }

    pub fn count_clause(&mut self) -> Result<(), Error> {
        self.clauses += 1;
        check_limit(self.clauses, CLAUSES_MAX, "clauses in a query: divide it into several")
    }

    pub fn count_patterns(&mut self, count: usize) -> Result<(), Error> {
        self.patterns += count;
        check_limit(
            self.patterns,
            PATTERNS_MAX,
            "patterns in a query, where a fuzzy word counts as 32: divide it into several",
        )
    }

    fn query(&mut self, fields: TextFields) -> Parsed {
        if self.is_first_dialect() {
            self.intersection(|this| this.union(|this| this.unary(fields)))
        } else {
            self.union(|this| this.intersection(|this| this.unary(fields)))
        }
    }

    fn union(&mut self, part: impl Fn(&mut Self) -> Parsed) -> Parsed {
        let mut nodes = Vec::from_iter(part(self)?);
        while self.scanner.peek_clause() == Some(b'|') && self.scanner.take("|") {
            nodes.extend(part(self)?);
        }
        Ok(joined(nodes, Node::Or))
    }

    fn intersection(&mut self, part: impl Fn(&mut Self) -> Parsed) -> Parsed {
        let mut nodes = Vec::from_iter(part(self)?);
        while !matches!(self.scanner.peek_clause(), None | Some(b')' | b'|' | b'=')) {
            nodes.extend(part(self)?);
        }
        Ok(self.all_of(nodes))
    }

    /// Parses what follows the name of a TEXT field. In dialect 1, that includes further alternatives without a field of their own.
    pub fn text_of_field(&mut self, fields: TextFields) -> Parsed {
        let mut nodes = Vec::from_iter(self.unary(fields)?);
        loop {
            let mut ahead = self.scanner;
            if !self.is_first_dialect()
                || !ahead.take("|")
                || matches!(ahead.peek_clause(), Some(b'@' | b'(' | b'-'))
            {
                return Ok(joined(nodes, Node::Or));
            }
            self.scanner = ahead;
            nodes.extend(self.unary(fields)?);
        }
    }

    fn unary(&mut self, fields: TextFields) -> Parsed {
        self.depth += 1;
        check_limit(self.depth, DEPTH_MAX, "levels of nesting: use fewer brackets")?;
        self.count_clause()?;
        self.scanner.peek_clause();
        let node = if !self.scanner.is_at_word() && self.scanner.take("-") {
            self.unary(fields)?.map(|node| Node::Not(node.into()))
        } else if self.scanner.take("~") {
            self.unary(fields)?.map(|node| Node::Optional(node.into()))
        } else {
            let node = self.primary(fields)?;
            self.with_attributes(node)?
        };
        self.depth -= 1;
        Ok(node)
    }

    fn primary(&mut self, fields: TextFields) -> Parsed {
        if self.scanner.take("(") {
            let node = self.query(fields)?;
            return self.scanner.require(")").map(|()| node);
        } else if self.scanner.rest.starts_with(b"@") {
            return self.clause_of_field(fields);
        } else if let Some(missing) = self.missing()? {
            return Ok(Some(missing));
        } else if let Some(pattern) = self.scanner.wildcard()? {
            return self.matching(Pattern::wildcard(&lower(&pattern))?, fields);
        } else if let Some(phrase) = self.scanner.quoted()? {
            return self.phrase(phrase, fields);
        }
        let mut ahead = self.scanner;
        if ahead.take("*") && !ahead.is_at_word() {
            self.scanner = ahead;
            return Ok(Some(Node::All));
        }
        let mut words = Vec::from_iter(self.word(fields)?);
        while self.is_first_dialect() && self.scanner.peek_clause().is_some() && self.scanner.is_at_word() {
            self.count_clause()?;
            words.extend(self.word(fields)?);
        }
        Ok(self.all_of(words))
    }

    fn matching(&mut self, pattern: Pattern, fields: TextFields) -> Parsed {
        self.count_patterns(1)?;
        Ok(Some(Node::Terms(Terms::Matching(pattern, fields))))
    }

    /// Parses a word, which may have stars or percent signs around it.
    fn word(&mut self, fields: TextFields) -> Parsed {
        let distance = (0..3).take_while(|_| self.scanner.take_adjacent("%")).count();
        let has_star_before = distance == 0 && self.scanner.take_adjacent("*");
        let word = lower(&self.scanner.word()?).into_owned();
        if distance > 0 {
            (0..distance).try_for_each(|_| self.scanner.require("%"))?;
            self.count_patterns(PATTERNS_PER_FUZZY - 1)?;
            return self.matching(Pattern::fuzzy(&word, distance)?, fields);
        }
        let has_star_after = self.scanner.take_adjacent("*");
        if has_star_before || has_star_after {
            return self.matching(Pattern::starred(word, has_star_before, has_star_after), fields);
        } else if word.is_empty() {
            return self.phrase(b"", fields);
        }
        Ok(self.forms(&word, fields, !self.syntax.is_verbatim))
    }

    /// Returns the node that finds a word, and `with_stems` also the words that have its stem.
    fn forms(&self, word: &[u8], fields: TextFields, with_stems: bool) -> Option<Node> {
        if !self.syntax.keeps_stop_words && self.definition.is_stop_word(word) {
            return None;
        }
        let name = |kind: u8, term: &[u8]| [&[kind], term].concat();
        let mut forms = vec![(name(WORD, word), fields)];
        let stemmed = fields & self.definition.text_fields(Field::has_stems);
        if with_stems && stemmed != 0 {
            let stem = self.syntax.language.unwrap_or(self.definition.language).stem(word);
            // A word that is its own stem is stored only as a word.
            forms.push((name(STEM, stem.as_deref().unwrap_or(word)), stemmed));
            forms.extend(stem.map(|stem| (name(WORD, &stem), stemmed)));
        }
        Some(Node::Terms(Terms::Forms(forms)))
    }

    fn phrase(&mut self, text: &[u8], fields: TextFields) -> Parsed {
        if text.is_empty() {
            let is_meant = |field: &&Field| field.text_bit & fields != 0;
            let mut meant = self.definition.fields.iter().filter(is_meant);
            if let Some(field) = meant.clone().next().filter(|_| !meant.any(|field| field.indexes_empty)) {
                return Err(Error::NeedsOption { option: "INDEXEMPTY", name: (&field.name).into() });
            }
            return Ok(Some(Node::Terms(Terms::Forms(vec![(vec![WORD], fields)]))));
        }
        let mut words = Vec::new();
        for word in text::terms(text) {
            self.count_clause()?;
            words.extend(self.forms(&word, fields, false));
        }
        Ok(joined(words, |words| Node::And(words, Proximity { slop: Some(0), is_in_order: true })))
    }

    /// Parses a list of attributes if one follows, and lets `set` parse the value of each. Returns false if none follows.
    pub fn attributes(
        &mut self,
        mut set: impl FnMut(&mut Self, &str) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        let mut ahead = self.scanner;
        if !ahead.take("=>") || !ahead.take("{") {
            return Ok(false);
        }
        self.scanner = ahead;
        while !self.scanner.take("}") {
            self.scanner.require("$")?;
            let name = String::from_utf8_lossy(&self.scanner.name()?).to_ascii_uppercase();
            self.scanner.require(":")?;
            set(self, &name)?;
            self.scanner.take(";");
        }
        Ok(true)
    }

    fn with_attributes(&mut self, mut node: Option<Node>) -> Parsed {
        let mut weight = None;
        let mut set = |this: &mut Self, name: &str| {
            let mut unused = Proximity::default();
            let proximity =
                if let Some(Node::And(_, proximity)) = &mut node { proximity } else { &mut unused };
            let switch =
                |value: &[u8]| named(&[("true", true), ("1", true), ("false", false), ("0", false)], value);
            let is_weight = |weight: &f64| (0.0..f64::INFINITY).contains(weight);
            match name {
                "WEIGHT" => {
                    weight = Some(this.scanner.parsed("a weight", |it| parse_number(it).filter(is_weight))?)
                }
                "SLOP" => {
                    let slop = this.scanner.parsed("a number", parse_number)?;
                    proximity.slop = (slop >= 0.0).then_some(slop as u64);
                }
                "INORDER" => proximity.is_in_order = this.scanner.parsed("true or false", switch)?,
                "PHONETIC" if this.scanner.parsed("true or false", switch)? => {
                    return Err(Error::Unsupported("$phonetic".into()));
                }
                "PHONETIC" => {}
                _ => match node {
                    Some(Node::Ball(at)) => {
                        Self::vector_attribute(&mut this.scanner, name, &mut this.balls[at].0)?
                    }
                    _ => return Err(Error::UnknownArgument(name.into())),
                },
            }
            Ok(())
        };
        while self.attributes(&mut set)? {}
        Ok(node.map(|node| match weight {
            Some(weight) => Node::Weighted(weight, node.into()),
            None => node,
        }))
    }
}
