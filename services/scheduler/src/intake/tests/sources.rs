//! Announcements of data sources over AMQP.

use standfast_protocol::amqp::SourceReply;

use super::*;

fn announcement(body: &Value) -> Delivery {
    let (body, routing_key) = (Bytes::from(body.to_string()), "source.announce".to_owned());
    Delivery { body, routing_key, ..delivery("user:ana", None) }
}

#[tokio::test]
async fn an_announcement_is_confirmed_and_a_malformed_one_is_rejected() {
    let IntakeFixture { intake, dir: _dir, .. } = world();
    let valid = json!({ "name": "prices", "version": "v2" });
    let answer = intake.accept(&announcement(&valid)).await.unwrap();
    let IntakeAnswer::Announced(reply) = answer else { panic!("{answer:?}") };
    assert!(matches!(*reply, SourceReply::Announced(source) if source.version == "v2"));
    for body in [json!({ "name": "prices" }), json!({ "name": "", "version": "v2" })] {
        let problem = problem_of(intake.accept(&announcement(&body)).await.unwrap());
        assert_eq!(problem.known(), Some(ProblemKind::InvalidRequest), "{body}");
    }
}
