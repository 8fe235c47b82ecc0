#!/usr/bin/env python3
"""Generates Java, Go and TypeScript clients from a node's OpenAPI documents, and runs the programs in programs/ with them.

Each program chats through the API port and the client API, and decodes the responses and webhooks that samples.py records."""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import samples

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1] / "bench"))
import launch

GENERATOR = "org.openapitools:openapi-generator-cli:7.27.0"
DOCUMENTS = ("backend", "client")
# The JVMs are short-lived, so optimizing compilation only costs time.
JVM = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"


def run(directory: Path, *command: str) -> None:
    subprocess.run(command, cwd=directory, check=True)


def generate(directory: Path, generator: str, properties: str, *flags: str) -> None:
    """`{0}` in `properties` is the document's name."""
    for name in DOCUMENTS:
        options = f"disallowAdditionalPropertiesIfNotPresent=false{properties.format(name)}"
        command = ["java", "-Dlog.level=error", "-jar", "../openapi-generator-cli.jar", "generate", "-g", generator, "-p", options]
        omitted = "apiTests=false,modelTests=false,apiDocs=false,modelDocs=false"
        run(directory, *command, *flags, "-i", f"../{name}.json", "-o", name, "--global-property", omitted)


def java(directory: Path, _: list[str]) -> None:
    generate(directory, "java", ",invokerPackage={0},apiPackage={0}.api,modelPackage={0}.model")
    run(directory / "backend", "mvn", "-q", "-B", "dependency:copy-dependencies", "-DincludeScope=compile", "-DoutputDirectory=../lib")
    sources = [str(path) for path in directory.glob("*/src/main/java/**/*.java")]
    run(directory, "javac", "-encoding", "UTF-8", "-cp", "lib/*", "-d", "classes", str(HERE / "programs/Chat.java"), *sources)
    run(directory, "java", "-ea", "-cp", "classes:lib/*", "Chat")


def go(directory: Path, models: list[str]) -> None:
    # The field has_events would clash with the method HasEvents of the field events.
    generate(directory, "go", ",packageName={0},withGoMod=false,enumClassPrefix=true", "--name-mappings", "has_events=AnyEvents")
    shutil.copy(HERE / "programs/chat.go", directory)
    # Go cannot look a type up by its name.
    table = "".join(f'"{name}": new(backend.{name}),\n' for name in models)
    (directory / "models.go").write_text(f'package main\nimport "chat/backend"\nvar models = map[string]any{{\n{table}}}\n')
    (directory / "go.mod").write_text("module chat\ngo 1.27\nrequire gopkg.in/validator.v2 v2.0.1\n")
    run(directory, "go", "run", "-mod=mod", ".")


def typescript(directory: Path, _: list[str]) -> None:
    generate(directory, "typescript-fetch", ",importFileExtension=.js")
    shutil.copy(HERE / "programs/chat.ts", directory)
    for name in ("package.json", "package-lock.json", ".npmrc"):
        shutil.copy(HERE.parent / "sdk/typescript" / name, directory)
    run(directory, "npm", "ci")
    run(directory, "node_modules/.bin/tsc", "--strict", "--skipLibCheck", "--target", "es2022", "--module", "nodenext", "chat.ts")
    run(directory, "node", "chat.js")


LANGUAGES = {"java": java, "go": go, "typescript": typescript}


def check(binary: Path, languages: list[str], directory: Path) -> None:
    os.environ["JAVA_TOOL_OPTIONS"] = f"{os.environ.get('JAVA_TOOL_OPTIONS', '')} {JVM}"
    run(directory, "mvn", "-q", "-B", "dependency:copy", f"-Dartifact={GENERATOR}", "-DoutputDirectory=.", "-Dmdep.stripVersion")
    with samples.receiver() as (webhook, events):
        client_api = f"http://127.0.0.1:{launch.free_ports(1)[0]}"
        settings = {"WK_MODE": "debug", "WK_TOKENAUTHON": "true", "WK_MANAGERTOKEN": samples.TOKEN}
        settings |= {"WK_CLIENTAPI_ADDR": client_api, "WK_CLIENTAPI_DEVICEFLAGS": "1"}
        settings |= {"WK_WEBHOOK_HTTPADDR": webhook, "WK_WEBHOOK_FOCUSEVENTS": " ".join(samples.EVENTS), "WK_WEBHOOK_UNREADON": "true"}
        start = launch.prepare(launch.Server([str(binary)]), settings=settings)
        api, manager = (f"http://{start.nodes[0].settings[name]}" for name in ("WK_HTTPADDR", "WK_MANAGER_ADDR"))
        os.environ.update(JINDOU_API=api, JINDOU_CLIENT_API=client_api, JINDOU_TOKEN=samples.TOKEN)
        with launch.serving(start, launch.CPUS, settle=0, logs=directory):
            document = samples.call(f"{api}/docs/openapi.json")
            recorded = samples.record(document, api, manager, events)
            (directory / "backend.json").write_text(json.dumps(document))
            (directory / "client.json").write_text(launch.get(f"{client_api}/openapi.json"))
            (directory / "samples.tsv").write_text("\n".join(f"{model}\t{json.dumps(value)}" for model, value in recorded))
            models = sorted({model for model, _ in recorded})
            for language in languages:
                (directory / language).mkdir()
                LANGUAGES[language](directory / language, models)
    print(f"generated clients passed: {', '.join(languages)}; {len(models)} models decoded")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the server binary")
    parser.add_argument("--language", choices=LANGUAGES, action="append", help="default: all")
    parser.add_argument("--directory", type=Path, help="an empty directory in which to keep the clients")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        check(args.binary.resolve(), args.language or list(LANGUAGES), Path(args.directory or temporary).resolve())


if __name__ == "__main__":
    main()
