//! Conversion of import chunks to operations.

use ledger_types::Operation;
use ledger_types::limits::OPERATIONS_MAX;

use super::error::{ConvertError, check_count, each};
use super::writes::operation;
use crate::v1;
use crate::v1::operation::Op;

/// Field paths of an import chunk's item lists, for error messages.
const ENTITIES: &str = "chunk.entities";
const RELATIONSHIPS: &str = "chunk.relationships";

/// Reads the items of a chunk as one transaction's operations: 1 to [`OPERATIONS_MAX`], entities first. Errors: an item
/// beyond its limits; an entity with a condition, because a failed condition would stop the import.
pub fn chunk_operations(chunk: v1::ImportChunk) -> Result<Vec<Operation>, ConvertError> {
    let v1::ImportChunk { entities, relationships, .. } = chunk;
    check_count(ENTITIES, entities.len() + relationships.len(), OPERATIONS_MAX)?;
    let entity = |entity: v1::SetEntity| match entity.condition {
        Some(_) => Err(ConvertError::NotForClients { field: "condition" }),
        None => operation(v1::Operation { op: Some(Op::SetEntity(entity)) }),
    };
    let relationship = |one: v1::Relationship| {
        let v1::Relationship { resource, relation, subject } = one;
        let create = v1::CreateRelationship { resource, relation, subject };
        operation(v1::Operation { op: Some(Op::CreateRelationship(create)) })
    };
    let mut operations = each(ENTITIES, entities, entity)?;
    operations.append(&mut each(RELATIONSHIPS, relationships, relationship)?);
    Ok(operations)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn relationship_of(subject: &str) -> v1::Relationship {
        let (resource, relation) = ("doc:1".to_owned(), "viewer".to_owned());
        v1::Relationship { resource, relation, subject: subject.to_owned() }
    }

    fn entity(key: &str) -> v1::SetEntity {
        v1::SetEntity { key: key.to_owned(), ..v1::SetEntity::default() }
    }

    #[test]
    fn entities_come_before_relationships() {
        let chunk = v1::ImportChunk {
            number: 3,
            entities: vec![entity("k")],
            relationships: vec![relationship_of("user:a"), relationship_of("user:b")],
        };
        let operations = chunk_operations(chunk).unwrap();
        assert_eq!(operations.len(), 3);
        assert!(matches!(&operations[0], Operation::SetEntity { key, .. } if key == "k"));
        assert!(
            matches!(&operations[2], Operation::CreateRelationship { subject, .. } if subject == "user:b")
        );
    }

    #[test]
    fn chunk_error_names_invalid_item() {
        let chunk =
            |entities, relationships| v1::ImportChunk { number: 1, entities, relationships };
        let field = |chunk| chunk_operations(chunk).unwrap_err().field();
        assert_eq!(field(chunk(vec![entity("k"), entity("")], vec![])), "chunk.entities[1].key");
        let bad = vec![relationship_of("a"), relationship_of("")];
        assert_eq!(field(chunk(vec![], bad)), "chunk.relationships[1].subject");
        let condition =
            v1::SetCondition { condition: Some(v1::set_condition::Condition::NotExists(true)) };
        let conditional = v1::SetEntity { condition: Some(condition), ..entity("k") };
        assert_eq!(field(chunk(vec![conditional], vec![])), "chunk.entities[0].condition");
        assert_eq!(field(chunk(vec![], vec![])), "chunk.entities");
        let many = vec![relationship_of("a"); OPERATIONS_MAX + 1];
        assert_eq!(field(chunk(vec![], many)), "chunk.entities");
    }
}
