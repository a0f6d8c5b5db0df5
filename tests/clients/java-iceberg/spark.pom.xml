<!-- Iceberg's library for Spark. tests/e2e/tables/engines.py sets iceberg-spark.version. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>geminga.test</groupId>
  <artifactId>iceberg-spark</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.iceberg</groupId>
      <artifactId>iceberg-spark-runtime-4.1_2.13</artifactId>
      <version>${iceberg-spark.version}</version>
    </dependency>
  </dependencies>
</project>
