<!-- The jars of RabbitMQ's PerfTest. test_tools.py sets perf-test.version. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>geminga.local</groupId>
  <artifactId>perf-test</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>com.rabbitmq</groupId>
      <artifactId>perf-test</artifactId>
      <version>${perf-test.version}</version>
    </dependency>
  </dependencies>
</project>
