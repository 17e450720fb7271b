"""The Helm chart: what it renders for several sets of values, and what it refuses."""

from __future__ import annotations

import base64
import functools
import json
import re
import shutil
import ssl
import tomllib
from collections.abc import Iterator

import click
import pytest
import yaml
from pyrage import x25519

import redraft
from redraft.base.configuration.config_loader import load_config, unknown_variables
from redraft.base.configuration.settings import SETTING_BY_NAME, SETTINGS
from redraft.cli.main import commands
from tests.support.deploy.chart import CHART, Object, RefusedError, find, helm, render

ODD_TEXT = 'a: "b" #c \\ {{ .d }} $(POD_NAME) <é>\n---\nkind: Pod'
RECIPIENT = str(x25519.Identity.generate().to_public())
VALUES: dict[str, Object] = {
    "default": {},
    "all": {
        "localReads": True,
        "tls": {"enabled": True},
        "backup": {"enabled": True},
        "serviceMonitor": {"enabled": True},
        "spread": {"hosts": "required", "zones": "required"},
        "settings": {"engine": "rocksdb", "controller_dead_node_ms": 60_000_000, "sentinel_port": 26379},
    },
    "own": {
        "image": {"repository": "registry.example:5000/shop/redraft", "digest": "sha256:" + "0" * 64},
        "password": {"existingSecret": "123", "key": "true"},
        "clusterSecret": {"existingSecret": "null", "otherKey": "1e3"},
        "tls": {"enabled": True, "existingSecret": "no"},
        "backup": {"enabled": True, "existingClaim": "010", "schedule": "*/5 * * * *"},
        "serviceMonitor": {"enabled": True, "existingSecret": "off", "labels": {"release": "1"}},
        "settings": {"sentinel_master_name": ODD_TEXT, "controller_off": ["slots"], "maxmemory": "1gb"},
        "podAnnotations": {"note": ODD_TEXT},
        "podLabels": {"team": "007", "app.kubernetes.io/component": "other"},
        "extraEnv": [{"name": "NOTE", "value": ODD_TEXT}],
    },
    "bucket": {
        "backup": {
            "enabled": True,
            "fullEvery": "7d",
            "url": "s3://safe/shop/",
            "archive": True,
            "credentialsSecret": "123",
            "serviceAccountAnnotations": {"role": ODD_TEXT},
            "env": {"AWS_ENDPOINT_URL": "http://127.0.0.1:9"},
            "recipients": [RECIPIENT, RECIPIENT],
            "identitySecret": "no",
        },
        "networkPolicy": {"enabled": True, "from": [{"podSelector": {"matchLabels": {"app": "shop"}}}]},
    },
    "restore": {
        "settings": {
            "restore_from": "s3://safe/b",
            "restore_archive": ["s3://safe/a"],
            "restore_to": "latest",
        },
        "backup": {
            "credentialsSecret": "123",
            "identitySecret": "no",
            "serviceAccountAnnotations": {"a": "b"},
        },
    },
    "least": {
        "replicas": 1,
        "password": {"enabled": False},
        "locality": [],
        "resources": None,
        "disruptionBudget": {"enabled": False},
    },
}
each_release = pytest.mark.parametrize("release", VALUES)


@pytest.fixture(autouse=True)
def _no_real_bucket(monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:9")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


@functools.cache
def rendered(release: str) -> list[Object]:
    return render(VALUES[release])


def pod_templates(objects: list[Object]) -> Iterator[Object]:
    for each in objects:
        if each["kind"] == "Pod":
            yield each
        elif each["kind"] in ("StatefulSet", "Job", "CronJob"):
            yield each["spec"].get("jobTemplate", each)["spec"]["template"]


def node_template(objects: list[Object]) -> Object:
    return find(objects, "StatefulSet")["spec"]["template"]


def variables(template: Object) -> dict[str, str]:
    return {each["name"]: each.get("value", "") for each in template["spec"]["containers"][0]["env"]}


def mounted_files(template: Object) -> set[str]:
    volumes = {each["name"]: each for each in template["spec"]["volumes"]}
    return {
        f"{mount['mountPath']}/{item['path']}"
        for mount in template["spec"]["containers"][0]["volumeMounts"]
        for source in ("secret", "downwardAPI")
        for item in volumes.get(mount["name"], {}).get(source, {}).get("items", ())
    }


def settings_file(objects: list[Object]) -> str:
    return node_template(objects)["metadata"]["annotations"]["redraft/settings"]


@pytest.mark.parametrize("release", ["default", "own"])
def test_chart_passes_the_linter(release):
    assert "0 chart(s) failed" in helm("lint", "--strict", CHART, values=VALUES[release])


@pytest.mark.parametrize("is_upgrade", [False, True])
def test_notes_of_an_upgrade_say_how_to_hold_it(tmp_path, is_upgrade):
    """They name the pod that is upgraded first.  Without a cluster, helm shows notes only in a manifest."""
    chart = shutil.copytree(CHART, tmp_path / "redraft")
    (chart / "templates/notes.yaml").write_text(
        'notes: {{ include "redraft/templates/NOTES.txt" . | quote }}'
    )
    text = helm("template", "db", chart, "--show-only=templates/notes.yaml", f"--is-upgrade={is_upgrade}")
    for action in ("hold", "finish"):
        assert (f"exec db-redraft-2 -- redraft upgrade {action}" in text) is is_upgrade


def test_chart_has_the_version_of_the_package():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_bytes())
    assert chart["version"] == chart["appVersion"] == redraft.__version__


def test_every_value_is_in_the_schema_and_in_the_documentation():
    values = yaml.safe_load((CHART / "values.yaml").read_bytes())
    schema = json.loads((CHART / "values.schema.json").read_bytes())["properties"]
    page = (CHART.parents[2] / "docs/operating/kubernetes.md").read_text(encoding="utf-8")
    assert set(schema) - {"global", "enabled"} == set(values)
    assert set(schema["settings"]["properties"]) <= set(SETTING_BY_NAME)
    for name, value in values.items():
        assert re.search(rf"^\|.*`{name}[`.]", page, re.MULTILINE), name
        if name != "settings" and "properties" in schema[name]:
            assert set(schema[name]["properties"]) == set(value)


@pytest.mark.slow
@each_release
def test_commands_parse(release):
    for template in pod_templates(rendered(release)):
        (container,) = template["spec"]["containers"]
        program, *words = container.get("command", ["redraft"]) + container.get("args", [])
        if program == "redraft":
            words = [word.replace("$(POD_NAME)", "redraft-0") for word in words]
            command = commands
            while isinstance(command, click.Group):
                command = command.get_command(None, words.pop(0))
            command.make_context("redraft", words)


@each_release
def test_variables_are_known_and_name_mounted_files(release):
    for template in pod_templates(rendered(release)):
        environ = variables(template)
        assert not unknown_variables(environ)
        named = {value for value in environ.values() if value.startswith("/etc/")}
        assert named == mounted_files(template)


@each_release
def test_nodes_accept_their_configuration(release, tmp_path):
    template = node_template(rendered(release))
    environ = variables(template) | {"REDRAFT_ADVERTISE": "redraft-0.redraft-nodes:6379"}
    environ["REDRAFT_CONTAINER"] = "yes"  # The image sets it.
    for name, value in environ.items():
        if value.startswith("/etc/"):
            (tmp_path / name).write_text(
                settings_file(rendered(release)) if "CONFIG" in name else "x" * 40, "utf-8"
            )
            environ[name] = str(tmp_path / name)
    config = load_config(environ=environ)
    ports = {each["name"]: each["containerPort"] for each in template["spec"]["containers"][0]["ports"]}
    assert (ports["http"], ports.get("https", 0)) == (config.http_port, config.https_port)
    assert config.plain_ports != ("tls" in VALUES[release])
    assert (config.protected_mode == "no") == (config.requirepass_file is None) == (release == "least")


def test_settings_that_the_chart_sets_are_refused_as_values():
    """A variable would override them silently.  Secret ones would show in the pods' annotations."""
    schema = json.loads((CHART / "values.schema.json").read_bytes())["properties"]["settings"]["properties"]
    environ = variables(node_template(rendered("own")))
    assert {each.name for each in SETTINGS if each.variable in environ or each.secret} <= set(schema)


@each_release
def test_pods_are_restricted(release):
    for template in pod_templates(rendered(release)):
        pod, (container,) = template["spec"], template["spec"]["containers"]
        assert pod["securityContext"].items() >= {"runAsNonRoot": True, "runAsUser": 10001}.items()
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        assert container["securityContext"] == {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        }
        assert pod["enableServiceLinks"] is False
        is_node = template is node_template(rendered(release))
        assert pod.get("automountServiceAccountToken", True) == is_node
        assert any(each["name"] == "cluster" for each in pod["volumes"]) == is_node


@pytest.mark.parametrize(("release", "reads_nodes"), [("default", True), ("least", False)])
def test_pods_may_only_read_what_they_need(release, reads_nodes):
    rules = [rule for each in rendered(release) for rule in each.get("rules", ())]
    assert rules == [
        *[{"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]}] * reads_nodes,
        {
            "apiGroups": ["apps"],
            "resources": ["statefulsets"],
            "resourceNames": ["redraft"],
            "verbs": ["get"],
        },
        {"apiGroups": [""], "resources": ["persistentvolumeclaims"], "verbs": ["list"]},
        {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["list"]},
        {"apiGroups": [""], "resources": ["namespaces"], "verbs": ["get"]},
    ]


@pytest.mark.parametrize("release", ["all", "own"])
def test_selectors_choose_the_nodes_only(release):
    """Otherwise a backup's pod would get clients, or count in the disruption budget."""
    objects = rendered(release)
    selectors = [each["spec"]["selector"] for each in objects if each["kind"] == "Service"]
    selectors += [
        find(objects, kind)["spec"]["selector"]["matchLabels"]
        for kind in ("StatefulSet", "PodDisruptionBudget")
    ]
    for selector in selectors:
        chosen = [
            each for each in pod_templates(objects) if selector.items() <= each["metadata"]["labels"].items()
        ]
        assert chosen == [node_template(objects)]


def test_pods_find_each_other_before_they_are_ready():
    objects = rendered("default")
    spec = find(objects, "StatefulSet")["spec"]
    service = find(objects, "Service", spec["serviceName"])["spec"]
    assert (spec["replicas"], spec["podManagementPolicy"]) == (3, "Parallel")
    assert (service["clusterIP"], service["publishNotReadyAddresses"]) == ("None", True)
    assert "publishNotReadyAddresses" not in find(objects, "Service", "redraft")["spec"]
    (container,) = spec["template"]["spec"]["containers"]
    assert "--address=redraft-{ordinal}.redraft-nodes.shop.svc.cluster.local:6379" in container["args"]
    probes = [container[f"{kind}Probe"]["httpGet"]["path"] for kind in ("startup", "liveness", "readiness")]
    assert probes == ["/healthz", "/healthz", "/readyz/node"]


def test_grace_period_fits_into_a_drain():
    """AKS gives up on a host unless the period fits into what is left of 30 minutes.

    Karpenter ignores the disruption budget once the period exceeds what is left of the host's.
    """
    assert node_template(rendered("default"))["spec"]["terminationGracePeriodSeconds"] <= 20 * 60


def test_scaling_and_backups_restart_no_pod():
    changed = render({"replicas": 5, "backup": {"enabled": True}})
    assert node_template(changed) == node_template(rendered("default"))


def test_job_prunes_the_archive_that_the_nodes_write():
    objects = rendered("bucket")
    (job,) = pod_templates([find(objects, "CronJob", "redraft-backup")])
    settings = tomllib.loads(settings_file(objects))
    assert settings["archive_dir"] == "s3://safe/shop/archive"
    assert settings["archive_recipients"] == variables(job)["REDRAFT_RECIPIENT"]
    assert " ".join(job["spec"]["containers"][0]["command"][3:]) == (
        "s3://safe/shop/backups --keep=7 --full-every=7d --archive=s3://safe/shop/archive"
    )
    assert not {"PersistentVolumeClaim", "Job"} & {each["kind"] for each in objects}


@pytest.mark.parametrize("archive", [True, False])
def test_pods_get_only_the_credentials_and_keys_that_they_need(archive):
    objects = render({"backup": VALUES["bucket"]["backup"] | {"archive": archive}})
    for template in pod_templates(objects):
        pod, component = template["spec"], template["metadata"]["labels"]["app.kubernetes.io/component"]
        is_job = component in ("backup", "tools")
        uses_bucket = is_job or (archive and component == "node")
        assert any(each["name"] == "identity" for each in pod["volumes"]) == is_job
        assert pod["containers"][0].get("envFrom", []) == [{"secretRef": {"name": "123"}}] * uses_bucket
        assert ("AWS_ENDPOINT_URL" in variables(template)) == uses_bucket
        if component != "test":
            account = find(objects, "ServiceAccount", pod["serviceAccountName"])
            assert account["metadata"]["annotations"] == ({"role": ODD_TEXT} if uses_bucket else {})


def test_nodes_that_restore_get_the_bucket_and_the_key_even_without_backups():
    template = node_template(objects := rendered("restore"))
    assert template["spec"]["containers"][0]["envFrom"] == [{"secretRef": {"name": "123"}}]
    assert variables(template)["REDRAFT_RESTORE_IDENTITY"] in mounted_files(template)
    assert find(objects, "ServiceAccount")["metadata"]["annotations"] == {"a": "b"}


def test_nodes_that_send_files_get_the_bucket_and_nobody_needs_the_key():
    backup = VALUES["bucket"]["backup"] | {"files": True, "archive": False, "identitySecret": ""}
    objects = render({"backup": backup | {"reuseFor": "4w"}, "settings": {"engine": "rocksdb"}})
    assert node_template(objects)["spec"]["containers"][0]["envFrom"] == [{"secretRef": {"name": "123"}}]
    assert '"--full-every=7d", "--files", "--reuse-for=4w"' in json.dumps(objects)


def test_network_policy_admits_all_pods_of_the_release_and_leaves_the_bucket_open():
    policy = find(rendered("bucket"), "NetworkPolicy")["spec"]
    own, *others = policy["ingress"][0]["from"]
    assert (policy["policyTypes"], others) == (["Ingress"], VALUES["bucket"]["networkPolicy"]["from"])
    for template in pod_templates(rendered("bucket")):
        assert own["podSelector"]["matchLabels"].items() <= template["metadata"]["labels"].items()


def test_values_reused_from_0_3_lack_the_newer_keys_and_render_alike():
    schema = json.loads((CHART / "values.schema.json").read_bytes())["properties"]["backup"]
    newer = dict.fromkeys(schema["properties"].keys() - {*schema["required"], "resources"})
    reused = VALUES["own"] | {"networkPolicy": None, "backup": VALUES["own"]["backup"] | newer}
    assert render(reused) == rendered("own")


def test_private_key_as_recipient_is_refused_without_being_shown():
    private = str(x25519.Identity.generate())
    with pytest.raises(RefusedError, match="public keys") as refusal:
        render({"backup": {"recipients": [private]}})
    assert private not in str(refusal.value)


def test_values_stay_text():
    objects = rendered("own")
    template = node_template(objects)
    assert tomllib.loads(settings_file(objects)).items() >= VALUES["own"]["settings"].items()
    assert template["metadata"]["annotations"]["note"] == variables(template)["NOTE"] == ODD_TEXT
    assert template["metadata"]["labels"]["team"] == "007"
    secrets = {
        each["secret"]["secretName"]: each["secret"]["items"]
        for each in template["spec"]["volumes"]
        if "secret" in each
    }
    assert set(secrets) == {"123", "null", "no"}
    assert (secrets["123"][0]["key"], secrets["null"][1]["key"]) == ("true", "1e3")
    assert not {"Secret", "PersistentVolumeClaim"} & {each["kind"] for each in objects}


@pytest.mark.parametrize(
    ("release", "expected"),
    [
        ("default", ("819mb", "409mb")),
        ("all", (None, "409mb")),
        ("own", ("1gb", "409mb")),
        ("least", (None, None)),
    ],
)
def test_memory_settings_follow_the_limit(release, expected):
    settings = tomllib.loads(settings_file(rendered(release)))
    assert (settings.get("maxmemory"), settings.get("maxmemory_clients")) == expected


@pytest.mark.parametrize(("release", "mode"), [("default", None), ("all", "local")])
def test_local_reads_set_the_read_mode(release, mode):
    assert tomllib.loads(settings_file(rendered(release))).get("read_mode") == mode


@pytest.mark.slow
@pytest.mark.parametrize(
    "size",
    [
        2_000_000_000,
        "2000000000",
        "2e9",
        "+.2E+10",
        "2.G",
        "2000000k",
        "1953125Ki",
        "2000000000000m",
        "0.000000002E",
    ],
)
def test_every_spelling_of_a_quantity_works(size):
    objects = render({"resources": {"limits": {"memory": size}}, "storage": {"size": size}})
    assert tomllib.loads(settings_file(objects))["maxmemory"] == "762mb"


def test_openshift_assigns_the_ids_that_the_user_has_not_chosen():
    values = {"backup": {"enabled": True}, "podSecurityContext": {"fsGroup": 7}}
    text = helm("template", "redraft", CHART, "--api-versions", "security.openshift.io/v1", values=values)
    contexts = [
        each["spec"]["securityContext"]
        for each in pod_templates(list(filter(None, yaml.safe_load_all(text))))
    ]
    assert {(each.get("runAsUser"), each.get("runAsGroup"), each["fsGroup"]) for each in contexts} == {
        (None, None, 7)
    }


def test_generated_secrets_are_random_and_outlive_the_release():
    for name in ("redraft-password", "redraft-cluster"):
        assert (
            find(rendered("all"), "Secret", name)["data"] != find(rendered("default"), "Secret", name)["data"]
        )
    kept = [find(rendered("all"), "Secret", f"redraft-{name}") for name in ("password", "cluster", "tls")]
    assert all(each["immutable"] for each in kept)
    for each in (*kept, find(rendered("all"), "PersistentVolumeClaim")):
        assert each["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"


@pytest.mark.parametrize(
    "host", ["redraft", "redraft.shop.svc.cluster.local", "redraft-7.redraft-nodes.shop.svc.cluster.local"]
)
def test_generated_certificate_serves_both_sides(host, tmp_path):
    for name, content in find(rendered("all"), "Secret", "redraft-tls")["data"].items():
        (tmp_path / name).write_bytes(base64.b64decode(content))
    there, back, sides = ssl.MemoryBIO(), ssl.MemoryBIO(), []
    for protocol in (ssl.PROTOCOL_TLS_CLIENT, ssl.PROTOCOL_TLS_SERVER):
        sides.append(context := ssl.SSLContext(protocol))
        context.verify_mode, context.verify_flags = ssl.CERT_REQUIRED, ssl.VERIFY_X509_STRICT
        context.load_verify_locations(tmp_path / "ca.crt")
        context.load_cert_chain(tmp_path / "tls.crt", tmp_path / "tls.key")
    client = sides[0].wrap_bio(back, there, server_hostname=host)
    server = sides[1].wrap_bio(there, back, server_side=True)
    for side in (client, server):
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    for side in (client, server):
        side.do_handshake()
    assert client.getpeercert() == server.getpeercert()


def test_prometheus_scrapes_every_pod_with_a_login():
    objects = rendered("all")
    monitor = find(objects, "ServiceMonitor")["spec"]
    wanted = monitor["selector"]["matchLabels"].items()
    (service,) = (
        each for each in objects if each["kind"] == "Service" and wanted <= each["metadata"]["labels"].items()
    )
    (endpoint,) = monitor["endpoints"]
    assert service["spec"]["publishNotReadyAddresses"]
    assert {"name": endpoint["port"], "port": 9122} in service["spec"]["ports"]
    assert (endpoint["scheme"], endpoint["relabelings"][0]["replacement"]) == (
        "https",
        "redraft/shop/redraft",
    )
    for each in (*endpoint["basicAuth"].values(), endpoint["tlsConfig"]["ca"]["secret"]):
        assert each["key"] in find(objects, "Secret", each["name"])["data"]


def test_longest_name_fits_every_object():
    for each in render({"backup": {"enabled": True}, "locality": []}, release="redraft".ljust(45, "x")):
        assert len(each["metadata"]["name"]) <= (52 if each["kind"] in ("CronJob", "StatefulSet") else 63)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"replicaCount": 3}, "replicaCount"),
        ({"replicas": -1}, "replicas"),
        ({"replicas": "3"}, "replicas"),
        ({"image": {"repository": "shop/redraft:1"}}, "repository"),
        ({"settings": {"requirepass": "in the open"}}, "requirepass"),
        ({"settings": {"a = 1\nlisten": 1}}, "listen"),
        ({"settings": {"engine": {"name": "hash"}}}, "engine"),
        ({"password": {"enabled": False}, "service": {"type": "LoadBalancer"}}, "protected_mode"),
        ({"storage": {"size": "10GB"}}, "size"),
        ({"storage": {"size": "0.0Gi"}}, "size"),
        ({"resources": {"limits": {"memory": "2GB"}}}, "not a quantity"),
        ({"backup": {"keep": 0}}, "keep"),
        ({"backup": {"fullEvery": "weekly"}}, "fullEvery"),
        ({"backup": {"url": "bucket/shop"}}, "url"),
        ({"backup": {"enabled": True, "archive": True}}, "backup.url"),
        ({"backup": {"credentialsSecret": "s3"}}, "backup.url"),
        ({"backup": {"identitySecret": "key"}}, "recipients"),
        ({"backup": {"recipients": [RECIPIENT], "fullEvery": "7d"}}, "identitySecret"),
        (VALUES["bucket"] | {"settings": {"archive_dir": "/mnt"}}, "archive_dir"),
        ({"backup": {"schedule": "nightly"}}, "schedule"),
        ({"tls": {"existingSecret": "forgot-to-enable"}}, "enabled"),
        ({"clusterSecret": {"otherKey": "next"}}, "existingSecret"),
        ({"terminationGracePeriodSeconds": 5}, "terminationGracePeriodSeconds"),
        ({"fullnameOverride": "1st.cluster"}, "fullnameOverride"),
        ({"fullnameOverride": "x" * 46}, "fullnameOverride"),
    ],
)
def test_bad_values_are_refused(values, named):
    with pytest.raises(RefusedError, match=named):
        render(values)


@pytest.fixture
def render_beside(tmp_path):
    """Renders a copy of the chart whose calls of `lookup` find the given objects."""

    def render_with(existing: list[Object], values: Object, *aliases: str) -> list[Object]:
        found: Object = {}
        for each in existing:
            by_name = found.setdefault(each["apiVersion"], {}).setdefault(each["kind"], {"shop": {}})["shop"]
            by_name[each["metadata"]["name"]] = each
            by_name.setdefault("", {"items": []})["items"].append(each)
        call = re.compile(r'lookup ("\S+" "\w+" \S+ (?:""|\$\w+|\([^()]*\)))')
        for path in (shutil.copytree(CHART, tmp_path / "chart", dirs_exist_ok=True) / "templates").glob(
            "*.*"
        ):
            text = path.read_text(encoding="utf-8")
            path.write_text(
                call.sub(lambda m: f"dig {m[1]} dict (fromJson `{json.dumps(found)}`)", text), "utf-8"
            )
        if not aliases:
            return render(values, chart=tmp_path / "chart")
        shutil.copytree(tmp_path / "chart", tmp_path / "shop/charts/redraft", dirs_exist_ok=True)
        needs = [{"name": "redraft", "version": "*", "alias": each} for each in aliases]
        parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": needs}
        (tmp_path / "shop/Chart.yaml").write_text(json.dumps(parent), "utf-8")
        return render(
            {each: values | {"fullnameOverride": each} for each in aliases}, chart=tmp_path / "shop"
        )

    return render_with


def scaled(release: str, count: int) -> list[Object]:
    """The objects of a release after `kubectl scale`."""
    live = find(rendered(release), "StatefulSet")
    others = [each for each in rendered(release) if each["kind"] == "Secret"]
    return [*others, live | {"spec": {"replicas": count}, "status": {"replicas": count}}]


def claims(*names: str) -> list[Object]:
    return [
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}} for name in names
    ]


@pytest.mark.parametrize("count", [0, 5])
def test_upgrade_keeps_the_size_and_the_secrets(render_beside, count):
    upgraded = render_beside(scaled("all", count), VALUES["all"])
    assert find(upgraded, "StatefulSet")["spec"]["replicas"] == count
    assert [each for each in upgraded if each["kind"] == "Secret"] == scaled("all", count)[:-1]


def test_upgrade_scales_only_by_a_changed_value(render_beside):
    with pytest.raises(RefusedError, match="was scaled to 5 pods"):
        render_beside(scaled("least", 5), VALUES["least"])
    upgraded = render_beside(scaled("least", 5), VALUES["least"] | {"replicas": 4})
    assert find(upgraded, "StatefulSet")["spec"]["replicas"] == 4


LABELS_OF_0_3 = {
    f"app.kubernetes.io/{name}": value
    for name, value in {"name": "redraft", "instance": "redraft", "component": "node"}.items()
}


def selectors_of(objects: list[Object], name: str) -> list[Object]:
    services = [find(objects, "Service", each)["spec"]["selector"] for each in (name, f"{name}-nodes")]
    return [*services, find(objects, "PodDisruptionBudget", name)["spec"]["selector"]["matchLabels"]]


def test_clusters_in_one_parent_chart_select_only_their_own_pods(render_beside):
    objects = render_beside([], {}, "jobs", "cache")
    own, other = (
        find(objects, "StatefulSet", name)["spec"]["template"]["metadata"]["labels"]
        for name in ("jobs", "cache")
    )
    for selector in selectors_of(objects, "jobs"):
        assert selector.items() <= own.items()
        assert not selector.items() <= other.items()


def test_upgrade_from_0_3_keeps_the_selector_and_serves_the_old_pods(render_beside):
    old = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "jobs-2", "labels": LABELS_OF_0_3}}
    for objects, name in ((render_beside([old], {}, "jobs"), "jobs"), (rendered("default"), "redraft")):
        assert find(objects, "StatefulSet")["spec"]["selector"] == {"matchLabels": LABELS_OF_0_3}
        assert selectors_of(objects, name) == [LABELS_OF_0_3] * 3


@pytest.mark.parametrize(
    ("spread", "minimum"),
    [
        ({"zones": "required"}, None),
        ({"zones": "required", "minZones": None}, None),
        ({"zones": "required", "minZones": 3}, 3),
        ({"zones": "preferred", "minZones": 3}, None),
    ],
)
def test_a_minimum_of_zones_applies_only_on_request(spread, minimum):
    """A release's volumes may be in one zone.  Kubernetes rejects a minimum that is only preferred."""
    (constraint,) = node_template(render({"spread": spread}))["spec"]["topologySpreadConstraints"]
    assert constraint.get("minDomains") == minimum


@pytest.mark.parametrize(("named", "engine"), [({}, "rocksdb"), ({"engine": "hash"}, "hash")])
def test_upgrade_that_leaves_out_the_engine_keeps_it(render_beside, named, engine):
    """The default `maxmemory` of `hash` would otherwise evict the keys on disk."""
    *secrets, stateful_set = scaled("default", 3)
    stateful_set["spec"]["template"] = node_template(render({"settings": {"engine": "rocksdb"}}))
    settings = tomllib.loads(settings_file(render_beside([*secrets, stateful_set], {"settings": named})))
    assert (settings["engine"], "maxmemory" in settings) == (engine, engine == "hash")


def test_tls_changes_only_without_pods(render_beside):
    with pytest.raises(RefusedError, match="can't change while pods run"):
        render_beside(scaled("all", 3), {})
    assert "REDRAFT_TLS_PORT" not in variables(node_template(render_beside(scaled("all", 0), {})))


def test_installation_on_old_volumes_uses_them_all_and_needs_their_password(render_beside):
    volumes = claims("data-redraft-0", "data-redraft-10", "data-redraft-4", "data-redraft-other-20")
    with pytest.raises(RefusedError, match="a new password would lock its clients out"):
        render_beside(volumes, {})
    password = find(rendered("default"), "Secret", "redraft-password")
    installed = render_beside([*volumes, password], {})
    assert find(installed, "StatefulSet")["spec"]["replicas"] == 11
    assert password in installed
