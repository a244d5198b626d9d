//! Declared schedules follow the newest connected build.

use serde_json::{Value, json};

use super::{Apps, worker};
use crate::tests::scenario::with;

const NIGHTLY: &str = "0 3 * * *";

impl Apps {
    /// Starts a worker, whose ID is its build. It declares `sync` if it has a `cron`.
    async fn deploy(&self, build: &str, app: Option<&str>, queue: &str, cron: Option<&str>) {
        let name = app.map_or("sync".to_owned(), |app| format!("{app}.sync"));
        let schedules = Vec::from_iter(cron.map(|_| &name));
        let more = json!({ "build": build, "schedules": schedules });
        self.announce(with(worker(build, app, queue), more)).await;
        if cron.is_some() {
            let schedule = json!({ "cron": cron, "function": "sync", "declared": true, "app": app,
                "queue": queue, "build": build });
            self.apply(&name, schedule).await;
        }
    }

    /// Repeats the announcement of a worker of `shop` that declares `sync`.
    async fn renew(&self, build: &str) {
        let more = json!({ "build": build, "schedules": ["shop.sync"] });
        self.announce(with(worker(build, Some("shop"), "shop"), more)).await;
    }

    async fn apply(&self, name: &str, mut schedule: Value) {
        schedule.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        let saved = self.send("PUT", &format!("/v1/schedules/{name}"), schedule).await;
        assert_eq!(saved.status, 200, "{}", saved.json());
    }

    /// Lists the schedules that will run, as `NAME CRON`.
    async fn active(&self) -> Vec<String> {
        let list = self.0.get("/v1/schedules").await;
        let all = list["schedules"].as_array().unwrap().iter();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        all.filter(|it| it["next_runs"] != json!([]))
            .map(|it| text(&it["name"]) + " " + &text(&it["definition"]["cron"]))
            .collect()
    }
}

#[tokio::test]
async fn a_removed_schedule_stays_deleted_until_a_rollback() {
    let (apps, shop) = (Apps::new().await, Some("shop"));
    apps.deploy("v1", shop, "shop", Some(NIGHTLY)).await;
    assert_eq!(apps.active().await, ["shop.sync 0 3 * * *"]);
    apps.deploy("v2", shop, "shop", None).await;
    assert_eq!(apps.send("GET", "/v1/schedules/shop.sync", Value::Null).await.status, 404);
    apps.deploy("v1", shop, "shop", Some(NIGHTLY)).await;
    assert_eq!(apps.0.get("/v1/schedules").await["schedules"], json!([]));
    apps.leave("v2").await;
    apps.renew("v1").await;
    assert_eq!(apps.active().await, ["shop.sync 0 3 * * *"]);
}

#[tokio::test]
async fn an_old_worker_that_restarts_last_changes_no_schedule() {
    for old in [None, Some(NIGHTLY)] {
        let (apps, shop) = (Apps::new().await, Some("shop"));
        for (build, cron) in [("v1", old), ("v2", Some("0 4 * * *")), ("v1", old)] {
            apps.deploy(build, shop, "shop", cron).await;
        }
        assert_eq!(apps.active().await, ["shop.sync 0 4 * * *"]);
        if old.is_some() {
            apps.leave("v2").await;
            apps.renew("v1").await;
            assert_eq!(apps.active().await, ["shop.sync 0 3 * * *"]);
        }
    }
}

#[tokio::test]
async fn a_worker_deletes_only_the_declared_schedules_that_it_is_responsible_for() {
    for app in [Some("shop"), None] {
        let apps = Apps::new().await;
        apps.deploy("v1", app, "q", Some(NIGHTLY)).await;
        apps.apply("shop.mine", json!({ "cron": NIGHTLY, "function": "sync", "queue": "q" })).await;
        apps.leave("v1").await;
        apps.deploy("v2", app, "other", None).await;
        let without_function = |id: &str, app: Option<&str>| {
            json!({ "worker": id, "app": app, "build": "v2", "queues": ["q"], "schedules": [],
                "handlers": [{ "name": id }], "functions": { id: {} } })
        };
        apps.announce(without_function("audit", Some("hr"))).await;
        assert_eq!(apps.active().await.len(), 2);
        apps.announce(without_function("renamed", app)).await;
        assert_eq!(apps.active().await.len(), if app.is_some() { 1 } else { 2 });
        apps.deploy("v3", app, "q", None).await;
        assert_eq!(apps.active().await, ["shop.mine 0 3 * * *"]);
    }
}

#[tokio::test]
async fn an_app_that_gets_a_name_takes_over_its_schedule_and_its_pause() {
    let apps = Apps::new().await;
    apps.deploy("v1", None, "q", Some(NIGHTLY)).await;
    apps.0.ok("own", "/v1/schedules/sync/pause", json!({})).await;
    apps.deploy("v2", Some("shop"), "q", Some(NIGHTLY)).await;
    let all = apps.0.get("/v1/schedules").await["schedules"].take();
    assert_eq!(json!([all[0]["name"], all[0]["paused"], all[1]]), json!(["shop.sync", true, null]));
}

#[tokio::test]
async fn an_undeclared_schedule_is_paused_instead_of_starting_a_function_twice() {
    let apps = Apps::new().await;
    apps.announce(worker("v1", None, "default")).await;
    apps.apply("sync", json!({ "cron": "* * * * * *", "function": "sync" })).await;
    apps.leave("v1").await;
    apps.deploy("v2", Some("shop"), "shop", Some(NIGHTLY)).await;
    while apps.0.world.api.automation().run_schedule("sync").await.unwrap().is_none() {
        tokio::task::yield_now().await; // a slot is due within a second
    }
    assert_eq!(apps.poll("v2", "shop").await.status, 204);
    assert_eq!(apps.active().await, ["shop.sync 0 3 * * *"]);
    let error = apps.0.get("/v1/schedules/sync").await["last_run"]["error"].to_string();
    assert!(error.contains("`shop.sync` starts the same function"), "{error}");
}
