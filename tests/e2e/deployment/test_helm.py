"""Lints and renders the Helm chart."""

import re
import subprocess
import unittest
from functools import cache
from pathlib import Path
from typing import Any

import yaml
from resolved import ROOT

CHART = ROOT / "services/helm/standfast"
VALUES = Path(__file__).with_name("values.yaml")
SERVERS = ["api", "scheduler", "worker-scripts"]


def helm(*arguments: str | Path, values: str | None = None) -> subprocess.CompletedProcess[str]:
    command = ["helm", *arguments, CHART, "--kube-version", "1.30.0", "--values", "-"]
    values = values or VALUES.read_text()
    return subprocess.run(command, input=values, capture_output=True, text=True)


@cache
def render(*options: str, release: str = "standfast") -> dict[tuple[str, str], Any]:
    """Returns the objects by kind and component."""
    result = helm("template", release, "--namespace", "tasks", *options)
    assert result.returncode == 0, result.stderr
    objects = filter(None, yaml.safe_load_all(result.stdout))
    return {(o["kind"], o["metadata"]["labels"]["app.kubernetes.io/component"]): o for o in objects}


def pod(component: str, *options: str) -> Any:
    return render(*options)["Deployment", component]["spec"]["template"]["spec"]


def container(component: str, *options: str) -> Any:
    return pod(component, *options)["containers"][0]


def env(component: str, *options: str) -> dict[str, Any]:
    variables = container(component, *options)["env"]
    found = {it["name"]: it.get("value") or it["valueFrom"]["secretKeyRef"] for it in variables}
    assert len(found) == len(variables), variables
    return found


class ChartTest(unittest.TestCase):
    def test_the_chart_passes_the_linter(self) -> None:
        result = helm("lint", "--strict")
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)

    def test_the_values_in_the_guide_render(self) -> None:
        guide = (ROOT / "docs/guides/kubernetes.md").read_text()
        first, *additions = re.findall(r"```yaml\n(.*?)```", guide, re.DOTALL)
        for addition in ["{}", *additions]:
            values = yaml.safe_dump(yaml.safe_load(first) | yaml.safe_load(addition))
            result = helm("template", "standfast", values=values)
            self.assertEqual(result.returncode, 0, result.stderr)

    def test_the_chart_has_the_servers_version(self) -> None:
        version = yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
        self.assertIn(f'\nversion = "{version}"\n', (ROOT / "Cargo.toml").read_text())

    def test_servers_read_their_urls_from_secrets_and_have_probes(self) -> None:
        for name in SERVERS:
            self.assertEqual(container(name)["args"][0], name.split("-")[0])
            self.assertEqual(
                env(name)["STANDFAST_REDIS"], {"name": "standfast", "key": "redis-url"}
            )
            self.assertEqual(env(name)["STANDFAST_AMQP"], {"name": "standfast", "key": "amqp-url"})
            self.assertEqual(env(name)["STANDFAST_REDIS_REPLICAS"], "2")
            self.assertEqual(env(name)["STANDFAST_REDIS_CONFIRM"], "quorum")
            self.assertEqual(env(name)["STANDFAST_REDIS_MANAGED"], "true")
            self.assertEqual(env(name)["STANDFAST_BLOBS"], "s3://tasks/production")
            self.assertEqual(
                container(name)["envFrom"], [{"secretRef": {"name": "s3-credentials"}}]
            )
            ports = [port["name"] for port in container(name)["ports"]]
            for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
                self.assertIn(container(name)[probe]["httpGet"]["port"], ports)
        self.assertEqual(env("scheduler")["STANDFAST_ARCHIVE_AFTER"], "1h")
        self.assertEqual(env("api")["STANDFAST_LOG_FORMAT"], "text")

    def test_zero_replicas_are_declared(self) -> None:
        for name in SERVERS:
            variables = env(name, "--set", "redis.replicas=0,redis.managed=false")
            self.assertEqual(variables["STANDFAST_REDIS_REPLICAS"], "0")
            self.assertNotIn("STANDFAST_REDIS_MANAGED", variables)

    def test_sdk_workers_get_the_api_and_a_token_but_no_server_credentials(self) -> None:
        self.assertEqual(render()["Service", "api"]["metadata"]["name"], "standfast-api")
        expected = {
            "STANDFAST_URL": "http://standfast-api:80",
            "STANDFAST_TOKEN": {"name": "agent-token", "key": "token"},
            "STANDFAST_QUEUE": "agents",
            "STANDFAST_CONCURRENCY": "32",
        }
        self.assertEqual(env("worker-agents"), expected)
        self.assertNotIn("envFrom", container("worker-agents"))
        self.assertEqual(container("worker-agents")["command"], ["python", "app.py"])
        self.assertEqual(env("worker-gpu")["STANDFAST_QUEUE"], "gpu_jobs")

    def test_no_pod_runs_as_root_and_overrides_keep_the_other_restrictions(self) -> None:
        for name in [*SERVERS, "worker-agents", "worker-gpu"]:
            overridden, context = name == "worker-gpu", container(name)["securityContext"]
            self.assertIs(pod(name)["securityContext"]["runAsNonRoot"], True)
            self.assertEqual(
                pod(name)["securityContext"]["runAsUser"], 1000 if overridden else 10001
            )
            self.assertIs(context["readOnlyRootFilesystem"], not overridden)
            self.assertIs(context["allowPrivilegeEscalation"], False)
            self.assertEqual(context["capabilities"], {"drop": ["ALL"]})

    def test_a_claim_is_mounted_by_the_servers_only(self) -> None:
        options = ("--set", "blobs.url=,blobs.existingClaim=shared")
        for name in SERVERS:
            mounts = {
                it["name"]: it["mountPath"] for it in container(name, *options)["volumeMounts"]
            }
            self.assertEqual(env(name, *options)["STANDFAST_BLOBS"], f"file://{mounts['blobs']}")
            self.assertIn("'claimName': 'shared'", str(pod(name, *options)["volumes"]))
        self.assertNotIn("shared", str(pod("worker-agents", *options)))

    def test_keda_owns_the_replica_count_of_scaled_workers(self) -> None:
        scaled = render()["ScaledObject", "worker-agents"]["spec"]
        deployment = render()["Deployment", "worker-agents"]
        self.assertEqual(scaled["scaleTargetRef"]["name"], deployment["metadata"]["name"])
        self.assertEqual(scaled["minReplicaCount"], 0)
        self.assertEqual(scaled["triggers"][0]["metadata"]["threshold"], "32")
        self.assertNotIn("replicas", deployment["spec"])
        self.assertNotIn(("ScaledObject", "worker-gpu"), render())
        self.assertEqual(render()["Deployment", "worker-gpu"]["spec"]["replicas"], 0)

    def test_scaling_uses_documented_metrics(self) -> None:
        reference = (ROOT / "docs/reference/metrics.md").read_text()
        for name in ("worker-agents", "worker-scripts"):
            query = render()["ScaledObject", name]["spec"]["triggers"][0]["metadata"]["query"]
            ready, running = re.findall(r"(\w+)\{", query)
            for metric in (ready, running):
                self.assertTrue(f"`{metric}`" in reference, f"{metric} is not a documented metric")

    def test_the_longest_names_fit(self) -> None:
        for release in ("r" * 20, "r" * 53):
            objects = render("--set", f"workers.{'w' * 16}.builtin=true", release=release)
            for found in objects.values():
                self.assertLessEqual(len("keda-hpa-" + found["metadata"]["name"]), 63)

    def test_invalid_values_name_the_field(self) -> None:
        for setting, message in [
            ("image.repository=", "image.repository"),
            ("blobs.url=", "blobs.existingClaim"),
            ("blobs.existingClaim=both", "blobs.existingClaim"),
            ("blobs.url=/var/blobs", "url"),
            ("redis.url=redis://inline", "url"),
            ("redis.confirm=most", "confirm"),
            ("workers.new.replicas=1", "workers.new.image"),
            ("workers.new.image=new", "workers.new.tokenSecret"),
            ("workers.Not_A_Name.builtin=true", "Not_A_Name"),
            ("workers.agents.concurency=4", "concurency"),
            ("workers.agents.autoscaling.minReplicas=11", "minReplicas"),
            ("monitoring.prometheusUrl=", "monitoring.prometheusUrl"),
        ]:
            with self.subTest(setting):
                result = helm("template", "standfast", "--set", setting)
                self.assertNotEqual(result.returncode, 0)
                self.assertIn(message, result.stderr)
