//! From `cel`'s tree to ours: resolves every name, function and loop variable, collects what is
//! referred to, and refuses by name what this crate does not evaluate.

use cel::IdedExpr;
use cel::common::ast::{CallExpr, EntryExpr, Expr, LiteralValue, MapExpr, operators};

use crate::ast::{
    BinaryOperator, ContextPath, ExprNode, Literal, LogicOperator, LoopKind, LoopNode, Program,
};
use crate::limits::{LOOPS_DEEP_MAX, TREE_DEPTH_MAX};
use crate::names::{binary, expect_arguments, global_function, loop_kind, member_function};
use crate::patterns::Pattern;
use crate::{ExpressionError, References};

const ROOTS: [&str; 8] =
    ["input", "steps", "artifacts", "plan", "failure", "effect", "each", "secrets"];

/// Names that exist in one place each. Unlike [`ROOTS`], a loop variable may shadow them.
const LOCALS: [&str; 3] = ["args", "event", "schedule"];

pub(crate) fn lower(tree: &IdedExpr) -> Result<Program, ExpressionError> {
    let mut lowering = Lowering::default();
    let root = lowering.node(&tree.expr)?;
    Ok(Program { root, references: lowering.references })
}

#[derive(Default)]
struct Lowering {
    references: References,
    /// Names of the loop variables in scope, outermost first.
    variables: Vec<String>,
    depth: usize,
}

impl Lowering {
    fn node(&mut self, expr: &Expr) -> Result<ExprNode, ExpressionError> {
        self.depth += 1;
        if self.depth > TREE_DEPTH_MAX {
            return Err(ExpressionError::new(format!(
                "expression nests more than {TREE_DEPTH_MAX} operations; split it up"
            )));
        }
        let node = self.node_within_depth(expr)?;
        self.depth -= 1;
        Ok(node)
    }

    fn node_within_depth(&mut self, expr: &Expr) -> Result<ExprNode, ExpressionError> {
        match expr {
            Expr::Literal(value) => Ok(ExprNode::Literal(literal(value)?)),
            Expr::Ident(name) => self.name(name),
            Expr::Select(select) if select.test => Err(unsupported("a presence test")),
            Expr::Select(select) => self.access(&select.operand.expr, &select.field),
            Expr::List(list) => Ok(ExprNode::List(self.nodes(&list.elements)?)),
            Expr::Map(map) => self.map(map),
            Expr::Call(call) => self.call(call),
            Expr::Struct(message) => Err(unsupported(&format!("message `{}`", message.type_name))),
            Expr::Comprehension(_) => Err(unsupported("an expanded comprehension")),
            Expr::Unspecified => Err(ExpressionError::new("expected an expression")),
        }
    }

    fn nodes(&mut self, elements: &[IdedExpr]) -> Result<Vec<ExprNode>, ExpressionError> {
        elements.iter().map(|element| self.node(&element.expr)).collect()
    }

    fn boxed(&mut self, expr: &IdedExpr) -> Result<Box<ExprNode>, ExpressionError> {
        Ok(Box::new(self.node(&expr.expr)?))
    }

    fn name(&mut self, name: &str) -> Result<ExprNode, ExpressionError> {
        if let Some(position) = self.variables.iter().rposition(|variable| variable == name) {
            return Ok(ExprNode::Variable(position));
        }
        if let Some(local) = LOCALS.into_iter().find(|local| *local == name) {
            self.references.locals.insert(local);
            return Ok(ExprNode::Read(ContextPath::Local(local)));
        }
        match name {
            "input" | "failure" | "effect" | "each" => Ok(ExprNode::Read(self.bare_root(name))),
            "steps" => Err(ExpressionError::new(
                "refer to one step by its literal ID, as steps.ID or steps[\"ID\"]",
            )),
            "artifacts" => Err(ExpressionError::new(
                "refer to one artifact by its literal name, as artifacts[\"STEP/NAME\"]",
            )),
            "plan" => Err(ExpressionError::new("`plan` is not a value; use plan.dir")),
            "secrets" => Err(secret_fault("a secret")),
            _ => Err(ExpressionError::new(format!(
                "unknown name `{name}`, expected one of {} (write an ID with `-` or `.` as \
                 steps[\"ID\"])",
                ROOTS.join(", ")
            ))),
        }
    }

    fn bare_root(&mut self, name: &str) -> ContextPath {
        match name {
            "input" => {
                self.references.input = true;
                self.references.whole_input = true;
                ContextPath::Input
            }
            "effect" => {
                self.references.effect = true;
                ContextPath::Effect
            }
            "each" => {
                self.references.each = true;
                ContextPath::Each
            }
            _ => {
                self.references.failure = true;
                ContextPath::Failure
            }
        }
    }

    /// `operand.field`, or `operand["field"]`.
    fn access(&mut self, operand: &Expr, field: &str) -> Result<ExprNode, ExpressionError> {
        match self.context_path(operand, field)? {
            Some(place) => Ok(ExprNode::Read(place)),
            None => Ok(ExprNode::Field(self.owner(operand, field)?, field.to_owned())),
        }
    }

    /// The value that a field is read from. Of the task's input only the field counts as read.
    fn owner(&mut self, operand: &Expr, field: &str) -> Result<Box<ExprNode>, ExpressionError> {
        if self.root(operand) != Some("input") {
            let owner = self.node(operand)?;
            if matches!(owner, ExprNode::Read(ContextPath::Local(_))) {
                self.references.local_fields.insert(field.to_owned());
            }
            return Ok(Box::new(owner));
        }
        self.references.input = true;
        self.references.input_fields.insert(field.to_owned());
        Ok(Box::new(ExprNode::Read(ContextPath::Input)))
    }

    /// What an access reads from the context; `None` if it reads from another value.
    fn context_path(
        &mut self,
        operand: &Expr,
        field: &str,
    ) -> Result<Option<ContextPath>, ExpressionError> {
        if let Some(root) = self.root(operand) {
            return match (root, field) {
                ("plan", "dir") => {
                    self.references.plan_dir = true;
                    Ok(Some(ContextPath::PlanDir))
                }
                ("plan", _) => {
                    Err(ExpressionError::new(format!("unknown field `{field}`, expected plan.dir")))
                }
                ("steps", _) => Err(ExpressionError::new(format!(
                    "step {field} is not a value; use its .status or .output (write an ID with \
                     `-` or `.` as steps[\"ID\"])"
                ))),
                ("artifacts", _) => Err(ExpressionError::new(format!(
                    "artifact {field} is not a value; use artifacts[\"STEP/NAME\"].bytes or \
                     .sha256"
                ))),
                ("secrets", name) => Err(secret_fault(&format!("secret {name}"))),
                _ => Ok(None),
            };
        }
        let Some((inner, key)) = literal_access(operand) else { return Ok(None) };
        match self.root(inner) {
            Some("steps") => self.step(key, field).map(Some),
            Some("artifacts") => self.artifact(key, field).map(Some),
            _ => Ok(None),
        }
    }

    fn step(&mut self, id: &str, field: &str) -> Result<ContextPath, ExpressionError> {
        self.references.steps.insert(id.to_owned());
        match field {
            "status" => Ok(ContextPath::StepStatus(id.to_owned())),
            "output" => {
                self.references.outputs.insert(id.to_owned());
                Ok(ContextPath::StepOutput(id.to_owned()))
            }
            _ => Err(ExpressionError::new(format!(
                "step {id} has no field `{field}`, expected .status or .output (write an ID with \
                 a dot as steps[\"{id}.{field}\"])"
            ))),
        }
    }

    fn artifact(&mut self, key: &str, field: &str) -> Result<ContextPath, ExpressionError> {
        if !key.split_once('/').is_some_and(|(step, name)| !step.is_empty() && !name.is_empty()) {
            let rule =
                format!("expected an artifact name of the form \"STEP/NAME\", found `{key}`");
            return Err(ExpressionError::new(rule));
        }
        self.references.artifacts.insert(key.to_owned());
        match field {
            "bytes" => Ok(ContextPath::ArtifactBytes(key.to_owned())),
            "sha256" => Ok(ContextPath::ArtifactSha256(key.to_owned())),
            _ => Err(ExpressionError::new(format!(
                "artifact {key} has no field `{field}`, expected .bytes or .sha256"
            ))),
        }
    }

    /// The root that a bare name means, unless a loop variable has that name.
    fn root<'e>(&self, expr: &'e Expr) -> Option<&'e str> {
        match expr {
            Expr::Ident(name) if !self.variables.contains(name) => {
                ROOTS.contains(&name.as_str()).then_some(name)
            }
            _ => None,
        }
    }

    fn map(&mut self, map: &MapExpr) -> Result<ExprNode, ExpressionError> {
        let mut entries = Vec::with_capacity(map.entries.len());
        for entry in &map.entries {
            match &entry.expr {
                EntryExpr::MapEntry(entry) => {
                    entries.push((self.node(&entry.key.expr)?, self.node(&entry.value.expr)?));
                }
                EntryExpr::StructField(_) => return Err(unsupported("a message field")),
            }
        }
        Ok(ExprNode::Map(entries))
    }

    /// Flattens a left-associative tree such as `a + b - c`.
    fn chain(
        &mut self,
        mut first: &Expr,
        operator: BinaryOperator,
        last: &Expr,
    ) -> Result<ExprNode, ExpressionError> {
        let mut links = vec![(operator, last)];
        while let Expr::Call(call) = first
            && let (Some(operator), [left, right]) = (binary(&call.func_name), call.args.as_slice())
        {
            links.push((operator, &right.expr));
            first = &left.expr;
        }
        let first = Box::new(self.node(first)?);
        let links = links.into_iter().rev().map(|(operator, it)| Ok((operator, self.node(it)?)));
        Ok(ExprNode::Chain(first, links.collect::<Result<_, ExpressionError>>()?))
    }

    fn call(&mut self, call: &CallExpr) -> Result<ExprNode, ExpressionError> {
        if let Some(target) = &call.target {
            return self.member_call(&call.func_name, target, &call.args);
        }
        match (call.func_name.as_str(), call.args.as_slice()) {
            (operators::CONDITIONAL, [condition, yes, no]) => {
                let (condition, yes) = (self.node(&condition.expr)?, self.node(&yes.expr)?);
                Ok(ExprNode::Conditional(Box::new([condition, yes, self.node(&no.expr)?])))
            }
            (operators::LOGICAL_AND, _) => self.logic(LogicOperator::And, call),
            (operators::LOGICAL_OR, _) => self.logic(LogicOperator::Or, call),
            (operators::LOGICAL_NOT, [operand]) => Ok(ExprNode::Not(self.boxed(operand)?)),
            (operators::NEGATE, [operand]) => Ok(ExprNode::Negate(self.boxed(operand)?)),
            (operators::INDEX, [operand, index]) => self.index(&operand.expr, &index.expr),
            (operators::HAS, [argument]) => self.has(&argument.expr),
            (name, [left, right]) if let Some(operator) = binary(name) => {
                self.chain(&left.expr, operator, &right.expr)
            }
            (name, arguments) => {
                let function = global_function(name, arguments.len())?;
                Ok(ExprNode::Call(function, self.nodes(arguments)?))
            }
        }
    }

    /// Gathers a tree of the same logic operator into one list of terms.
    fn logic(
        &mut self,
        logic: LogicOperator,
        call: &CallExpr,
    ) -> Result<ExprNode, ExpressionError> {
        let mut terms = Vec::new();
        self.collect_terms(call, &mut terms)?;
        Ok(ExprNode::Logic(logic, terms))
    }

    fn collect_terms(
        &mut self,
        call: &CallExpr,
        to: &mut Vec<ExprNode>,
    ) -> Result<(), ExpressionError> {
        for argument in &call.args {
            match &argument.expr {
                Expr::Call(inner) if inner.func_name == call.func_name => {
                    self.collect_terms(inner, to)?;
                }
                other => to.push(self.node(other)?),
            }
        }
        Ok(())
    }

    fn index(&mut self, operand: &Expr, index: &Expr) -> Result<ExprNode, ExpressionError> {
        if let Some(key) = text_literal(index) {
            return self.access(operand, key);
        }
        match self.root(operand) {
            Some("steps") => Err(ExpressionError::new(
                "a step ID cannot be computed; use a literal, as in steps[\"ID\"]",
            )),
            Some("artifacts") => Err(ExpressionError::new(
                "an artifact name cannot be computed; use a literal, as in \
                 artifacts[\"STEP/NAME\"]",
            )),
            _ => {
                let operand = Box::new(self.node(operand)?);
                Ok(ExprNode::Index(operand, Box::new(self.node(index)?)))
            }
        }
    }

    fn has(&mut self, argument: &Expr) -> Result<ExprNode, ExpressionError> {
        let Expr::Select(select) = argument else {
            return Err(ExpressionError::new("has() expects a field, as in has(input.name)"));
        };
        match self.context_path(&select.operand.expr, &select.field)? {
            Some(place) => Ok(ExprNode::HasPath(place)),
            None => {
                let owner = self.owner(&select.operand.expr, &select.field)?;
                Ok(ExprNode::Has(owner, select.field.clone()))
            }
        }
    }

    fn member_call(
        &mut self,
        name: &str,
        target: &IdedExpr,
        arguments: &[IdedExpr],
    ) -> Result<ExprNode, ExpressionError> {
        if let Some(kind) = loop_kind(name) {
            return self.comprehension(kind, name, target, arguments);
        }
        if name == "matches" {
            let Some(pattern) = arguments.first().and_then(|first| text_literal(&first.expr))
            else {
                return Err(ExpressionError::new(
                    "matches() expects one literal string as its pattern",
                ));
            };
            expect_arguments(name, arguments.len(), &[1])?;
            return Ok(ExprNode::Matches(self.boxed(target)?, Pattern::parse(pattern)?));
        }
        let function = member_function(name, arguments.len())?;
        let mut nodes = vec![self.node(&target.expr)?];
        nodes.append(&mut self.nodes(arguments)?);
        Ok(ExprNode::Call(function, nodes))
    }

    fn comprehension(
        &mut self,
        kind: LoopKind,
        name: &str,
        target: &IdedExpr,
        arguments: &[IdedExpr],
    ) -> Result<ExprNode, ExpressionError> {
        let accepted: &[usize] = if kind == LoopKind::Map { &[2, 3] } else { &[2] };
        expect_arguments(name, arguments.len(), accepted)?;
        let Some(Expr::Ident(variable)) = arguments.first().map(|first| &first.expr) else {
            return Err(ExpressionError::new(format!(
                "{name}() expects a variable name as its first argument"
            )));
        };
        if ROOTS.contains(&variable.as_str()) {
            let rule =
                format!("variable `{variable}` of {name}() shadows an existing name; rename it");
            return Err(ExpressionError::new(rule));
        }
        let range = self.node(&target.expr)?;
        if self.variables.len() == LOOPS_DEEP_MAX {
            return Err(ExpressionError::new(format!(
                "all, exists, exists_one, map and filter nest at most {LOOPS_DEEP_MAX} deep"
            )));
        }
        self.variables.push(variable.clone());
        let filter = match arguments {
            [_, filter, _] => Some(self.node(&filter.expr)?),
            _ => None,
        };
        let body = arguments.last().ok_or_else(|| unsupported(name))?;
        let body = self.node(&body.expr)?;
        self.variables.pop();
        Ok(ExprNode::Loop(Box::new(LoopNode { kind, range, filter, body })))
    }
}

/// `operand.key` or `operand["key"]`, whichever way it is written.
fn literal_access(expr: &Expr) -> Option<(&Expr, &str)> {
    match expr {
        Expr::Select(select) if !select.test => Some((&select.operand.expr, &select.field)),
        Expr::Call(call) if call.func_name == operators::INDEX && call.target.is_none() => {
            let [operand, index] = call.args.as_slice() else { return None };
            Some((&operand.expr, text_literal(&index.expr)?))
        }
        _ => None,
    }
}

fn text_literal(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Literal(LiteralValue::String(text)) => Some(text.inner()),
        _ => None,
    }
}

fn literal(value: &LiteralValue) -> Result<Literal, ExpressionError> {
    match value {
        LiteralValue::Null => Ok(Literal::Null),
        LiteralValue::Boolean(value) => Ok(Literal::Bool(*value.inner())),
        LiteralValue::Int(value) => Ok(Literal::Int(*value.inner())),
        LiteralValue::UInt(value) => Ok(Literal::UInt(*value.inner())),
        LiteralValue::Double(value) => Ok(Literal::Double(*value.inner())),
        LiteralValue::String(value) => Ok(Literal::Text(value.inner().to_owned())),
        LiteralValue::Bytes(_) => Err(unsupported("a bytes literal")),
    }
}

fn unsupported(what: &str) -> ExpressionError {
    ExpressionError::new(format!("{what} is not supported; use JSON values"))
}

fn secret_fault(which: &str) -> ExpressionError {
    ExpressionError::new(format!(
        "{which} can only stand alone, as ${{{{ secrets.NAME }}}}, because the worker substitutes \
         it after expressions are evaluated"
    ))
}
