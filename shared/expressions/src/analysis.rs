//! Static analysis: finds expressions that cannot have a value, or none of the type that their
//! place needs, before anything has run.
//!
//! The analysis walks the tree as the evaluator does. What follows from the task's input is
//! computed by the evaluator's own functions. Of everything else it knows the type at most. A
//! sample value stands for a type, so that the same functions check which types fit each other.

use std::rc::Rc;

use serde_json::Value;

use crate::ast::{
    BinaryOperator, BuiltinFunction, ContextPath, ExprNode, LogicOperator, LoopKind, LoopNode,
};
use crate::cost::CostMeter;
use crate::evaluate::{items, matches};
use crate::functions::call;
use crate::lookup::{field, index, not_a_map, shorten};
use crate::operators::{binary, negate};
use crate::patterns::Pattern;
use crate::value::{ExprMap, ExprValue};
use crate::{Expression, ExpressionError};

/// What is known of the values that the expressions of a plan will read.
#[derive(Clone, Copy, Debug)]
pub struct KnownValues<'a> {
    /// The task's input.
    pub input: &'a Value,
    /// Whether the fields of the input may still get other values.
    pub input_may_change: bool,
    /// The words that `steps.X.status` may be.
    pub statuses: &'a [&'a str],
    /// The fields of `failure`.
    pub failure: &'a [&'a str],
    /// The fields of `effect`.
    pub effect: &'a [&'a str],
    /// The fields of `each`.
    pub each: &'a [&'a str],
}

/// Analyzes the expressions of one plan. They share the budget of one evaluation; once it is spent,
/// nothing more is reported.
#[derive(Debug)]
pub struct Analyzer<'a> {
    pub(crate) known: KnownValues<'a>,
    pub(crate) meter: CostMeter,
}

/// What the analysis of a condition has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConditionAnalysis {
    /// Why it fails whenever it is evaluated.
    pub fault: Option<ExpressionError>,
    /// What is wrong in it, though it may have a value all the same.
    pub warnings: Vec<ExpressionError>,
    /// Whether it is false whatever comes.
    pub is_never_true: bool,
}

impl<'a> Analyzer<'a> {
    /// Starts with a full budget.
    pub fn new(known: KnownValues<'a>) -> Self {
        Self { known, meter: CostMeter::full() }
    }

    /// Analyzes a condition, which must give a bool.
    pub fn condition(&mut self, condition: &Expression) -> ConditionAnalysis {
        let mut warnings = Vec::new();
        let inferred = infer(&self.known, &mut self.meter, condition, &mut warnings);
        let truth = inferred.and_then(|inferred| inferred.truth("a condition"));
        let is_never_true = truth == Ok(Some(false));
        ConditionAnalysis { fault: truth.err(), warnings, is_never_true }
    }
}

/// Infers what an expression gives; an error if it fails whenever it is evaluated.
pub(crate) fn infer<'e>(
    known: &KnownValues<'e>,
    meter: &mut CostMeter,
    expression: &'e Expression,
    warnings: &mut Vec<ExpressionError>,
) -> Result<Inferred<'e>, ExpressionError> {
    let before = warnings.len();
    let inferred = Inference { known, meter, warnings }.node(expression.root());
    if meter.is_exhausted() {
        warnings.truncate(before);
        return Ok(Inferred::Unknown);
    }
    inferred
}

/// What is known of a value.
#[derive(Clone, Debug)]
pub(crate) enum Inferred<'a> {
    /// It is this one.
    Value(ExprValue<'a>),
    /// It has the type of this one.
    Type(ExprValue<'a>),
    /// It is the status of a step.
    Status,
    /// It is null, or a map with these fields.
    Fields(ExprMap<'a>),
    /// Nothing.
    Unknown,
}

const SOME_BOOL: Inferred<'static> = Inferred::Type(ExprValue::Bool(true));

impl<'a> Inferred<'a> {
    /// A value of its type over which no operation fails but for its type.
    pub(crate) fn sample(&self) -> Option<ExprValue<'a>> {
        Some(match self {
            Self::Value(item) | Self::Type(item) => match item {
                ExprValue::Null => ExprValue::Null,
                ExprValue::Bool(_) => ExprValue::Bool(true),
                ExprValue::Int(_) => ExprValue::Int(1),
                ExprValue::UInt(_) => ExprValue::UInt(1),
                ExprValue::Double(_) => ExprValue::Double(1.0),
                ExprValue::Text(_) => ExprValue::text("1"),
                ExprValue::List(_) => ExprValue::list(Vec::new()),
                ExprValue::Map(_) => ExprValue::Map(ExprMap::Shared(Default::default())),
            },
            Self::Status => ExprValue::text("1"),
            Self::Fields(_) | Self::Unknown => return None,
        })
    }

    /// The value, or one of its type if that is a bool or a number; `number` then is the number.
    pub(crate) fn example(self, number: i32) -> Result<Option<Value>, ExpressionError> {
        match self {
            Self::Value(item) => item.into_json().map(Some),
            Self::Type(ExprValue::Int(_) | ExprValue::UInt(_)) => Ok(Some(number.into())),
            Self::Type(ExprValue::Double(_)) => Ok(Some(f64::from(number).into())),
            Self::Type(ExprValue::Bool(value)) => Ok(Some(value.into())),
            Self::Type(
                ExprValue::Null | ExprValue::Text(_) | ExprValue::List(_) | ExprValue::Map(_),
            )
            | Self::Status
            | Self::Fields(_)
            | Self::Unknown => Ok(None),
        }
    }

    /// Its truth, if that is known; an error if it cannot be a bool.
    fn truth(&self, of: &str) -> Result<Option<bool>, ExpressionError> {
        if let Self::Value(ExprValue::Bool(truth)) = self {
            return Ok(Some(*truth));
        }
        match self.sample() {
            Some(ExprValue::Bool(_)) | None => Ok(None),
            Some(other) => Err(ExpressionError::new(format!(
                "{of} expects a bool, found {}",
                other.type_name()
            ))),
        }
    }
}

struct Inference<'a, 'm> {
    known: &'m KnownValues<'a>,
    meter: &'m mut CostMeter,
    warnings: &'m mut Vec<ExpressionError>,
}

impl<'a> Inference<'a, '_> {
    /// Each arm is a call, as in the evaluator, so that the frame that recurses stays small.
    fn node(&mut self, node: &'a ExprNode) -> Result<Inferred<'a>, ExpressionError> {
        self.meter.charge(1)?;
        match node {
            ExprNode::Literal(literal) => Ok(Inferred::Value(ExprValue::from_literal(literal))),
            ExprNode::Read(place) => Ok(self.place(place)),
            ExprNode::HasPath(_) => Ok(SOME_BOOL),
            ExprNode::Variable(_) => Ok(Inferred::Unknown),
            ExprNode::Field(operand, name) => self.field(operand, name),
            ExprNode::Has(operand, name) => self.has(operand, name),
            ExprNode::Index(operand, key) => self.index(operand, key),
            ExprNode::List(elements) => self.list(elements),
            ExprNode::Map(entries) => self.map(entries),
            ExprNode::Not(operand) => self.not(operand),
            ExprNode::Negate(operand) => self.negate(operand),
            ExprNode::Logic(logic, terms) => self.logic(*logic, terms),
            ExprNode::Chain(first, links) => self.chain(first, links),
            ExprNode::Conditional(branches) => self.conditional(branches),
            ExprNode::Call(function, arguments) => self.call(*function, arguments),
            ExprNode::Matches(operand, pattern) => self.matches(operand, pattern),
            ExprNode::Loop(parts) => self.run_loop(parts),
        }
    }

    fn place(&self, place: &ContextPath) -> Inferred<'a> {
        let fields = |names: &[&'a str]| {
            let fields = names.iter().map(|&name| (name.into(), ExprValue::Null));
            Inferred::Fields(ExprMap::Shared(Rc::new(fields.collect())))
        };
        match (place, self.known.input) {
            (ContextPath::Input, Value::Object(input)) if self.known.input_may_change => {
                // Where the plan declares no input, whoever submits it brings one along.
                match input.is_empty() {
                    true => Inferred::Unknown,
                    false => Inferred::Fields(ExprMap::Borrowed(input)),
                }
            }
            (ContextPath::Input, input) => Inferred::Value(ExprValue::from_json(input)),
            (ContextPath::Failure, _) => fields(self.known.failure),
            (ContextPath::Effect, _) => fields(self.known.effect),
            (ContextPath::Each, _) => fields(self.known.each),
            (ContextPath::StepStatus(_), _) => Inferred::Status,
            (ContextPath::StepOutput(_) | ContextPath::Local(_), _) => Inferred::Unknown,
            (ContextPath::ArtifactBytes(_), _) => Inferred::Type(ExprValue::Int(1)),
            (ContextPath::PlanDir | ContextPath::ArtifactSha256(_), _) => {
                Inferred::Type(ExprValue::text("1"))
            }
        }
    }

    fn field(
        &mut self,
        operand: &'a ExprNode,
        name: &str,
    ) -> Result<Inferred<'a>, ExpressionError> {
        match self.node(operand)? {
            Inferred::Value(value) => field(operand, &value, name).map(Inferred::Value),
            Inferred::Fields(object) => {
                field(operand, &ExprValue::Map(object), name).map(|_| Inferred::Unknown)
            }
            Inferred::Unknown | Inferred::Type(ExprValue::Map(_)) => Ok(Inferred::Unknown),
            Inferred::Type(other) => Err(not_a_map(operand, &other, name)),
            Inferred::Status => Err(not_a_map(operand, &ExprValue::text("1"), name)),
        }
    }

    fn has(&mut self, operand: &'a ExprNode, name: &str) -> Result<Inferred<'a>, ExpressionError> {
        Ok(match self.node(operand)? {
            Inferred::Value(ExprValue::Map(object)) => truth(object.get(name).is_some()),
            Inferred::Fields(object) if object.get(name).is_none() => truth(false),
            Inferred::Unknown | Inferred::Fields(_) | Inferred::Type(ExprValue::Map(_)) => {
                SOME_BOOL
            }
            Inferred::Value(other) | Inferred::Type(other) => {
                return Err(not_a_map(operand, &other, name));
            }
            Inferred::Status => return Err(not_a_map(operand, &ExprValue::text("1"), name)),
        })
    }

    fn index(
        &mut self,
        operand: &'a ExprNode,
        key: &'a ExprNode,
    ) -> Result<Inferred<'a>, ExpressionError> {
        match (self.node(operand)?, self.node(key)?) {
            (Inferred::Value(value), Inferred::Value(key)) => {
                index(operand, &value, &key, self.meter).map(Inferred::Value)
            }
            _ => Ok(Inferred::Unknown),
        }
    }

    fn list(&mut self, elements: &'a [ExprNode]) -> Result<Inferred<'a>, ExpressionError> {
        let inferred = self.nodes(elements)?;
        Ok(match values(&inferred) {
            Some(values) => Inferred::Value(ExprValue::list(values)),
            None => Inferred::Type(ExprValue::list(Vec::new())),
        })
    }

    fn nodes(&mut self, nodes: &'a [ExprNode]) -> Result<Vec<Inferred<'a>>, ExpressionError> {
        nodes.iter().map(|node| self.node(node)).collect()
    }

    fn map(
        &mut self,
        entries: &'a [(ExprNode, ExprNode)],
    ) -> Result<Inferred<'a>, ExpressionError> {
        for (key, value) in entries {
            self.node(key)?;
            self.node(value)?;
        }
        Ok(Inferred::Type(ExprValue::Map(ExprMap::Shared(Default::default()))))
    }

    fn not(&mut self, operand: &'a ExprNode) -> Result<Inferred<'a>, ExpressionError> {
        Ok(self.node(operand)?.truth("!")?.map_or(SOME_BOOL, |operand| truth(!operand)))
    }

    fn negate(&mut self, operand: &'a ExprNode) -> Result<Inferred<'a>, ExpressionError> {
        let operand = self.node(operand)?;
        match (&operand, operand.sample()) {
            (Inferred::Value(value), _) => negate(value.clone()).map(Inferred::Value),
            (_, Some(sample)) => negate(sample).map(Inferred::Type),
            (_, None) => Ok(Inferred::Unknown),
        }
    }

    fn matches(
        &mut self,
        operand: &'a ExprNode,
        pattern: &Pattern,
    ) -> Result<Inferred<'a>, ExpressionError> {
        let operand = self.node(operand)?;
        match (&operand, operand.sample()) {
            (Inferred::Value(text), _) => matches(text, pattern, self.meter).map(truth),
            (_, Some(sample)) => matches(&sample, pattern, self.meter).map(|_| SOME_BOOL),
            (_, None) => Ok(SOME_BOOL),
        }
    }

    /// A term that fails is a warning if another term may decide the answer.
    fn logic(
        &mut self,
        logic: LogicOperator,
        terms: &'a [ExprNode],
    ) -> Result<Inferred<'a>, ExpressionError> {
        let (sign, decisive) = match logic {
            LogicOperator::And => ("&&", false),
            LogicOperator::Or => ("||", true),
        };
        let (mut open, mut faults) = (false, Vec::new());
        for term in terms {
            match self.node(term).and_then(|inferred| inferred.truth(sign)) {
                Ok(Some(answer)) if answer == decisive => return Ok(truth(decisive)),
                Ok(Some(_)) => {}
                Ok(None) => open = true,
                Err(fault) => faults.push(fault),
            }
        }
        match (open, faults.is_empty()) {
            (true, _) => {
                self.warnings.append(&mut faults);
                Ok(SOME_BOOL)
            }
            (false, true) => Ok(truth(!decisive)),
            (false, false) => self.first(faults),
        }
    }

    /// Fails with the first of several faults; the others become warnings.
    fn first(&mut self, mut faults: Vec<ExpressionError>) -> Result<Inferred<'a>, ExpressionError> {
        let first = faults.remove(0);
        self.warnings.append(&mut faults);
        Err(first)
    }

    fn chain(
        &mut self,
        first: &'a ExprNode,
        links: &'a [(BinaryOperator, ExprNode)],
    ) -> Result<Inferred<'a>, ExpressionError> {
        // The node itself has paid for one operator.
        self.meter.charge(links.len() as u64 - 1)?;
        let mut left = self.node(first)?;
        for (operator, right) in links {
            let right = self.node(right)?;
            left = self.binary(*operator, left, right)?;
        }
        Ok(left)
    }

    fn binary(
        &mut self,
        operator: BinaryOperator,
        left: Inferred<'a>,
        right: Inferred<'a>,
    ) -> Result<Inferred<'a>, ExpressionError> {
        if let Some(answer) = self.status(operator, &left, &right) {
            return Ok(answer);
        }
        if let (Inferred::Value(left), Inferred::Value(right)) = (&left, &right) {
            return binary(operator, left.clone(), right.clone(), self.meter).map(Inferred::Value);
        }
        match (left.sample(), right.sample(), operator) {
            (Some(left), Some(right), _) => {
                binary(operator, left, right, self.meter).map(Inferred::Type)
            }
            // Arithmetic does not mix types, so that one operand speaks for both and the result.
            (
                left,
                right,
                BinaryOperator::Add
                | BinaryOperator::Subtract
                | BinaryOperator::Multiply
                | BinaryOperator::Divide
                | BinaryOperator::Remainder,
            ) => Ok(left.or(right).map_or(Inferred::Unknown, Inferred::Type)),
            _ => Ok(SOME_BOOL),
        }
    }

    /// Infers a comparison of a step's status with texts; warns of texts that are no status.
    fn status(
        &mut self,
        operator: BinaryOperator,
        left: &Inferred<'a>,
        right: &Inferred<'a>,
    ) -> Option<Inferred<'a>> {
        let words: Vec<ExprValue<'a>> = match (operator, left, right) {
            (
                BinaryOperator::Equal | BinaryOperator::NotEqual,
                Inferred::Status,
                Inferred::Value(word),
            )
            | (
                BinaryOperator::Equal | BinaryOperator::NotEqual,
                Inferred::Value(word),
                Inferred::Status,
            ) => {
                vec![word.clone()]
            }
            (BinaryOperator::In, Inferred::Status, Inferred::Value(ExprValue::List(words))) => {
                words.iter().collect()
            }
            _ => return None,
        };
        let mut possible = false;
        for word in words {
            match word {
                ExprValue::Text(word) if !self.known.statuses.contains(&&*word) => {
                    self.warnings.push(ExpressionError::new(format!(
                        "unknown step status `{}`, expected one of {}",
                        shorten(&word),
                        self.known.statuses.join(", ")
                    )));
                }
                _ => possible = true,
            }
        }
        Some(if possible { SOME_BOOL } else { truth(operator == BinaryOperator::NotEqual) })
    }

    fn conditional(
        &mut self,
        branches: &'a [ExprNode; 3],
    ) -> Result<Inferred<'a>, ExpressionError> {
        let [condition, yes, no] = branches;
        match self.node(condition)?.truth("? :")? {
            Some(true) => return self.node(yes),
            Some(false) => return self.node(no),
            None => {}
        }
        match (self.node(yes), self.node(no)) {
            (Ok(yes), Ok(no)) => Ok(match (yes.sample(), no.sample()) {
                (Some(yes), Some(no)) if yes.type_name() == no.type_name() => Inferred::Type(yes),
                _ => Inferred::Unknown,
            }),
            (Ok(inferred), Err(fault)) | (Err(fault), Ok(inferred)) => {
                self.warnings.push(fault);
                Ok(inferred)
            }
            (Err(yes), Err(no)) => self.first(vec![yes, no]),
        }
    }

    fn call(
        &mut self,
        function: BuiltinFunction,
        arguments: &'a [ExprNode],
    ) -> Result<Inferred<'a>, ExpressionError> {
        let inferred = self.nodes(arguments)?;
        if let Some(values) = values(&inferred) {
            return call(function, values, self.meter).map(Inferred::Value);
        }
        let samples: Option<Vec<ExprValue<'a>>> = inferred.iter().map(Inferred::sample).collect();
        if let Some(samples) = samples {
            return call(function, samples, self.meter).map(Inferred::Type);
        }
        Ok(Inferred::Type(match function {
            BuiltinFunction::Size | BuiltinFunction::Int => ExprValue::Int(1),
            BuiltinFunction::UInt => ExprValue::UInt(1),
            BuiltinFunction::Double => ExprValue::Double(1.0),
            BuiltinFunction::Contains | BuiltinFunction::StartsWith | BuiltinFunction::EndsWith => {
                ExprValue::Bool(true)
            }
            BuiltinFunction::String
            | BuiltinFunction::Trim
            | BuiltinFunction::Join
            | BuiltinFunction::UrlEncode => ExprValue::text("1"),
            BuiltinFunction::Split => ExprValue::list(Vec::new()),
        }))
    }

    /// The body is analyzed once, with an unknown variable. The list may be empty, so what fails in
    /// the body is a warning.
    fn run_loop(&mut self, parts: &'a LoopNode) -> Result<Inferred<'a>, ExpressionError> {
        if let Some(range) = self.node(&parts.range)?.sample() {
            items(&range, parts.kind, self.meter)?;
        }
        for part in parts.filter.iter().chain([&parts.body]) {
            if let Err(fault) = self.node(part) {
                self.warnings.push(fault);
            }
        }
        Ok(match parts.kind {
            LoopKind::All | LoopKind::Exists | LoopKind::ExistsOne => SOME_BOOL,
            LoopKind::Map | LoopKind::Filter => Inferred::Type(ExprValue::list(Vec::new())),
        })
    }
}

fn truth(value: bool) -> Inferred<'static> {
    Inferred::Value(ExprValue::Bool(value))
}

/// The values, if each is known.
fn values<'a>(inferred: &[Inferred<'a>]) -> Option<Vec<ExprValue<'a>>> {
    let value = |inferred: &Inferred<'a>| match inferred {
        Inferred::Value(item) => Some(item.clone()),
        Inferred::Type(_) | Inferred::Status | Inferred::Fields(_) | Inferred::Unknown => None,
    };
    inferred.iter().map(value).collect()
}
