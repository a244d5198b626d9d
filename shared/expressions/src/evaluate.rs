//! The evaluator: a total function of a program and a context. It recurses once a node, which the
//! tree's depth bounds, and charges a budget, which bounds its time and its memory.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::ast::{BinaryOperator, ExprNode, LogicOperator, LoopKind, LoopNode, Program};
use crate::cost::CostMeter;
use crate::functions::call;
use crate::lookup::{field, has_path, index, not_a_map, read, shorten};
use crate::operators::{binary, negate};
use crate::patterns::Pattern;
use crate::value::{ExprMap, ExprValue};
use crate::{EvaluationContext, ExpressionError};

/// Evaluates a program; what it costs is taken from the meter.
pub(crate) fn evaluate<'a>(
    program: &'a Program,
    context: &'a EvaluationContext,
    meter: &mut CostMeter,
) -> Result<ExprValue<'a>, ExpressionError> {
    let mut scope = Evaluator { context, variables: Vec::new(), meter };
    scope.node(&program.root)
}

struct Evaluator<'a, 'm> {
    context: &'a EvaluationContext,
    /// Values of the loop variables, outermost first.
    variables: Vec<ExprValue<'a>>,
    meter: &'m mut CostMeter,
}

impl<'a> Evaluator<'a, '_> {
    /// Each arm is a call, so that this frame, the one that recurses, stays small.
    fn node(&mut self, node: &'a ExprNode) -> Result<ExprValue<'a>, ExpressionError> {
        self.meter.charge(1)?;
        match node {
            ExprNode::Literal(literal) => Ok(ExprValue::from_literal(literal)),
            ExprNode::Read(place) => read(self.context, place),
            ExprNode::HasPath(place) => has_path(self.context, place),
            ExprNode::Variable(position) => Ok(self.variable(*position)),
            ExprNode::Field(operand, field) => self.field(operand, field),
            ExprNode::Has(operand, field) => self.has(operand, field),
            ExprNode::Index(operand, index) => self.index(operand, index),
            ExprNode::List(elements) => Ok(ExprValue::list(self.nodes(elements)?)),
            ExprNode::Map(entries) => self.map(entries),
            ExprNode::Not(operand) => Ok(ExprValue::Bool(!self.bool(operand, "!")?)),
            ExprNode::Negate(operand) => negate(self.node(operand)?),
            ExprNode::Logic(logic, terms) => self.logic(*logic, terms),
            ExprNode::Chain(first, links) => self.chain(first, links),
            ExprNode::Conditional(branches) => self.conditional(branches),
            ExprNode::Call(function, arguments) => {
                let arguments = self.nodes(arguments)?;
                call(*function, arguments, self.meter)
            }
            ExprNode::Matches(operand, pattern) => self.matches(operand, pattern),
            ExprNode::Loop(parts) => self.run_loop(parts),
        }
    }

    fn nodes(&mut self, nodes: &'a [ExprNode]) -> Result<Vec<ExprValue<'a>>, ExpressionError> {
        nodes.iter().map(|node| self.node(node)).collect()
    }

    fn variable(&self, position: usize) -> ExprValue<'a> {
        self.variables.get(position).cloned().unwrap_or(ExprValue::Null)
    }

    fn bool(&mut self, node: &'a ExprNode, of: &str) -> Result<bool, ExpressionError> {
        match self.node(node)? {
            ExprValue::Bool(value) => Ok(value),
            other => Err(ExpressionError::new(format!(
                "{of} expects a bool, found {}",
                other.type_name()
            ))),
        }
    }

    fn field(
        &mut self,
        operand: &'a ExprNode,
        name: &str,
    ) -> Result<ExprValue<'a>, ExpressionError> {
        field(operand, &self.node(operand)?, name)
    }

    fn has(
        &mut self,
        operand: &'a ExprNode,
        field: &str,
    ) -> Result<ExprValue<'a>, ExpressionError> {
        match self.node(operand)? {
            ExprValue::Map(object) => Ok(ExprValue::Bool(object.get(field).is_some())),
            other => Err(not_a_map(operand, &other, field)),
        }
    }

    fn index(
        &mut self,
        operand: &'a ExprNode,
        key: &'a ExprNode,
    ) -> Result<ExprValue<'a>, ExpressionError> {
        let (value, key) = (self.node(operand)?, self.node(key)?);
        index(operand, &value, &key, self.meter)
    }

    fn map(
        &mut self,
        entries: &'a [(ExprNode, ExprNode)],
    ) -> Result<ExprValue<'a>, ExpressionError> {
        let mut fields = BTreeMap::new();
        for (key, value) in entries {
            let key = match self.node(key)? {
                ExprValue::Text(key) => key,
                other => {
                    let found = other.type_name();
                    return Err(ExpressionError::new(format!(
                        "map key expects a string, found {found}"
                    )));
                }
            };
            self.meter.charge_bytes(key.len())?;
            if fields.insert(Rc::from(&*key), self.node(value)?).is_some() {
                return Err(ExpressionError::new(format!("duplicate map key `{}`", shorten(&key))));
            }
        }
        Ok(ExprValue::Map(ExprMap::Shared(Rc::new(fields))))
    }

    fn logic(
        &mut self,
        logic: LogicOperator,
        terms: &'a [ExprNode],
    ) -> Result<ExprValue<'a>, ExpressionError> {
        let sign = match logic {
            LogicOperator::And => "&&",
            LogicOperator::Or => "||",
        };
        let mut decision = ShortCircuit::new(logic);
        for term in terms {
            let answer = self.bool(term, sign);
            if decision.take(answer, self.meter)? {
                break;
            }
        }
        decision.end().map(ExprValue::Bool)
    }

    fn chain(
        &mut self,
        first: &'a ExprNode,
        links: &'a [(BinaryOperator, ExprNode)],
    ) -> Result<ExprValue<'a>, ExpressionError> {
        // The node itself has paid for one operator.
        self.meter.charge(links.len() as u64 - 1)?;
        let mut left = self.node(first)?;
        for (operator, right) in links {
            let right = self.node(right)?;
            left = binary(*operator, left, right, self.meter)?;
        }
        Ok(left)
    }

    fn conditional(
        &mut self,
        branches: &'a [ExprNode; 3],
    ) -> Result<ExprValue<'a>, ExpressionError> {
        let [condition, yes, no] = branches;
        if self.bool(condition, "? :")? { self.node(yes) } else { self.node(no) }
    }

    fn matches(
        &mut self,
        operand: &'a ExprNode,
        pattern: &Pattern,
    ) -> Result<ExprValue<'a>, ExpressionError> {
        matches(&self.node(operand)?, pattern, self.meter).map(ExprValue::Bool)
    }

    fn run_loop(&mut self, parts: &'a LoopNode) -> Result<ExprValue<'a>, ExpressionError> {
        let items = items(&self.node(&parts.range)?, parts.kind, self.meter)?;
        match parts.kind {
            LoopKind::All => self.decide(LogicOperator::And, parts, items),
            LoopKind::Exists => self.decide(LogicOperator::Or, parts, items),
            LoopKind::ExistsOne => {
                let kept = self.select(&parts.body, parts.kind, items)?;
                Ok(ExprValue::Bool(kept.len() == 1))
            }
            LoopKind::Filter => Ok(ExprValue::list(self.select(&parts.body, parts.kind, items)?)),
            LoopKind::Map => {
                let items = match &parts.filter {
                    Some(filter) => self.select(filter, parts.kind, items)?,
                    None => items,
                };
                let mut made = Vec::with_capacity(items.len());
                for item in items {
                    made.push(self.with_variable(item, |scope| scope.node(&parts.body))?);
                }
                Ok(ExprValue::list(made))
            }
        }
    }

    fn decide(
        &mut self,
        logic: LogicOperator,
        parts: &'a LoopNode,
        items: Vec<ExprValue<'a>>,
    ) -> Result<ExprValue<'a>, ExpressionError> {
        let mut decision = ShortCircuit::new(logic);
        for item in items {
            let name = parts.kind.name();
            let answer = self.with_variable(item, |scope| scope.bool(&parts.body, name));
            if decision.take(answer, self.meter)? {
                break;
            }
        }
        decision.end().map(ExprValue::Bool)
    }

    fn select(
        &mut self,
        condition: &'a ExprNode,
        kind: LoopKind,
        items: Vec<ExprValue<'a>>,
    ) -> Result<Vec<ExprValue<'a>>, ExpressionError> {
        let mut kept = Vec::new();
        for item in items {
            let name = kind.name();
            if self.with_variable(item.clone(), |scope| scope.bool(condition, name))? {
                kept.push(item);
            }
        }
        Ok(kept)
    }

    fn with_variable<T>(&mut self, item: ExprValue<'a>, run: impl FnOnce(&mut Self) -> T) -> T {
        self.variables.push(item);
        let result = run(self);
        self.variables.pop();
        result
    }
}

/// What a loop goes over: the elements of a list, or the keys of a map.
pub(crate) fn items<'a>(
    range: &ExprValue<'a>,
    kind: LoopKind,
    meter: &mut CostMeter,
) -> Result<Vec<ExprValue<'a>>, ExpressionError> {
    match range {
        ExprValue::List(list) => {
            meter.charge(list.len() as u64)?;
            Ok(list.iter().collect())
        }
        ExprValue::Map(object) => {
            meter.charge(object.len() as u64)?;
            Ok(object.keys().into_iter().map(ExprValue::Text).collect())
        }
        other => {
            let (name, found) = (kind.name(), other.type_name());
            Err(ExpressionError::new(format!("{name}() expects a list or map, found {found}")))
        }
    }
}

pub(crate) fn matches(
    text: &ExprValue<'_>,
    pattern: &Pattern,
    meter: &mut CostMeter,
) -> Result<bool, ExpressionError> {
    let ExprValue::Text(text) = text else {
        let found = text.type_name();
        return Err(ExpressionError::new(format!("matches() expects a string, found {found}")));
    };
    meter.charge(pattern.cost(text))?;
    pattern.is_match(text)
}

/// The answer of a run of `&&` or `||`: the first term that decides wins over faults of others.
struct ShortCircuit {
    decisive: bool,
    decided: bool,
    fault: Option<ExpressionError>,
}

impl ShortCircuit {
    fn new(logic: LogicOperator) -> Self {
        Self { decisive: logic == LogicOperator::Or, decided: false, fault: None }
    }

    /// Whether this answer decides. A fault is kept for later, unless the budget is spent.
    fn take(
        &mut self,
        answer: Result<bool, ExpressionError>,
        meter: &CostMeter,
    ) -> Result<bool, ExpressionError> {
        match answer {
            Ok(answer) => self.decided = answer == self.decisive,
            Err(fault) if meter.is_exhausted() => return Err(fault),
            Err(fault) => {
                self.fault.get_or_insert(fault);
            }
        }
        Ok(self.decided)
    }

    fn end(self) -> Result<bool, ExpressionError> {
        match self.fault {
            Some(fault) if !self.decided => Err(fault),
            _ => Ok(self.decided == self.decisive),
        }
    }
}

impl LoopKind {
    fn name(self) -> &'static str {
        match self {
            LoopKind::All => "all",
            LoopKind::Exists => "exists",
            LoopKind::ExistsOne => "exists_one",
            LoopKind::Map => "map",
            LoopKind::Filter => "filter",
        }
    }
}
