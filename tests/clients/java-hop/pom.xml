<!-- RabbitMQ's client of the management API. e2e/amqp/test_frameworks.py sets hop.version. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>geminga.local</groupId>
  <artifactId>hop</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>com.rabbitmq</groupId>
      <artifactId>http-client</artifactId>
      <version>${hop.version}</version>
    </dependency>
  </dependencies>
</project>
