"""Three query engines. Each reads a table through a REST catalog, and returns its rows as Arrow gives them to Python."""

import atexit
import os
import sys
from collections.abc import Callable
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

from harness import tools
from harness.names import unique

ICEBERG_VERSION = "1.12.0"
DUCKDB_VERSION = "1.5.5"
DUCKDB_EXTENSIONS = ["httpfs", "avro", "iceberg"]
Row = dict[str, Any]


class Address(NamedTuple):
    """A table in a catalog. `s3` has the endpoint, key and secret of its store."""

    url: str
    warehouse: str
    namespace: str
    table: str
    token: str = ""
    s3: tuple[str, str, str] | None = None


@cache
def install_pyiceberg() -> None:
    sys.path.append(str(tools.install_from_pypi("pyiceberg", "0.12.0", "pyarrow==27.0.0")))


@cache
def install_duckdb() -> Path:
    packages = ["cli", *(f"extension-{name}" for name in DUCKDB_EXTENSIONS)]
    prefix = tools.install_from_pypi("duckdb", DUCKDB_VERSION, *(f"duckdb-{name}=={DUCKDB_VERSION}" for name in packages))
    sys.path.append(str(prefix))
    return prefix


def duckdb_setup() -> str:
    """Statements that load the extensions from their packages. DuckDB would otherwise download them."""
    files = [next(install_duckdb().glob(f"*/extensions/*/{name}.duckdb_extension")) for name in DUCKDB_EXTENSIONS]
    return "SET autoinstall_known_extensions = false; SET TimeZone = 'UTC';" + "".join(f"LOAD '{file}';" for file in files)


def pyiceberg_catalog(address: Address) -> Any:
    install_pyiceberg()
    settings = {"uri": address.url, "warehouse": address.warehouse} | ({"token": address.token} if address.token else {})
    if address.s3:
        settings |= dict(zip(["s3.endpoint", "s3.access-key-id", "s3.secret-access-key"], address.s3, strict=True))
        settings |= {"s3.region": "us-east-1"}
    return import_module("pyiceberg.catalog.rest").RestCatalog("lake", **settings)


def pyiceberg_table(address: Address) -> Any:
    return pyiceberg_catalog(address).load_table((*address.namespace.split("."), address.table))


def pyiceberg(address: Address) -> list[Row]:
    return list(pyiceberg_table(address).scan().to_arrow().to_pylist())


def duckdb(address: Address, where: str = "true") -> list[Row]:
    install_pyiceberg()
    setup = duckdb_setup()
    login = f"TOKEN '{address.token}'" if address.token else "AUTHORIZATION_TYPE 'none'"
    with import_module("duckdb").connect() as database:
        database.execute(setup)
        if address.s3:
            endpoint, key, secret = address.s3
            place = f"ENDPOINT '{endpoint.removeprefix('http://')}', URL_STYLE 'path', USE_SSL false, REGION 'us-east-1'"
            database.execute(f"CREATE SECRET (TYPE s3, KEY_ID '{key}', SECRET '{secret}', {place})")
        database.execute(f"ATTACH '{address.warehouse}' AS lake (TYPE iceberg, ENDPOINT '{address.url}', {login})")
        query = f'SELECT * FROM lake."{address.namespace}"."{address.table}" WHERE {where}'
        return list(database.execute(query).to_arrow_table().to_pylist())


@cache
def spark_session() -> Any:
    install_pyiceberg()
    tools.require("java")
    home = tools.install_from_pypi("pyspark", "4.1.1", "pandas==2.3.3")
    sys.path.append(str(home))
    os.environ |= {"SPARK_HOME": str(home / "pyspark"), "SPARK_LOCAL_IP": "127.0.0.1"}
    jars = tools.install_jars("iceberg-spark", ICEBERG_VERSION, tools.CLIENTS / "java-iceberg/spark.pom.xml")
    settings = {"spark.driver.extraClassPath": f"{jars}/*", "spark.ui.enabled": "false", "spark.sql.session.timeZone": "UTC"}
    session = import_module("pyspark.sql").SparkSession.builder.master("local[1]").config(map=settings).getOrCreate()
    atexit.register(session.stop)
    return session


def spark(address: Address) -> list[Row]:
    session, catalog = spark_session(), unique("lake").replace("-", "_")
    settings = {"": "org.apache.iceberg.spark.SparkCatalog", ".type": "rest", ".uri": address.url}
    settings |= {".warehouse": address.warehouse} | ({".token": address.token} if address.token else {})
    for suffix, value in settings.items():
        session.conf.set(f"spark.sql.catalog.{catalog}{suffix}", value)
    return list(session.table(f"{catalog}.{address.namespace}.`{address.table}`").toArrow().to_pylist())


def selected(long: bool) -> list[Callable[[Address], list[Row]]]:
    """Spark takes 20 s to start, and a minute to install."""
    return [pyiceberg, duckdb, spark] if long else [pyiceberg, duckdb]
