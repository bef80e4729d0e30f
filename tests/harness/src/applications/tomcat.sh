#!/bin/sh
# Tomcat and its manager with the user admin. The valve for proxies keeps its default list of trusted addresses.
set -e
mkdir -p /var/log/tomcat10 /var/cache/tomcat10 /var/lib/tomcat10/webapps
cp /usr/share/tomcat10/etc/* /etc/tomcat10
cat >/etc/tomcat10/tomcat-users.xml <<'END'
<tomcat-users><user username="admin" password="secret" roles="manager-gui,manager-script"/></tomcat-users>
END
cat >/etc/tomcat10/server.xml <<'END'
<Server port="-1">
  <Service name="Catalina">
    <Connector port="8080"/>
    <Engine name="Catalina" defaultHost="localhost">
      <Realm className="org.apache.catalina.realm.MemoryRealm"/>
      <Host name="localhost" appBase="webapps">
        <Valve className="org.apache.catalina.valves.RemoteIpValve" protocolHeader="X-Forwarded-Proto"/>
        <Valve className="org.apache.catalina.valves.AccessLogValve" suffix=".txt" pattern="common"
               requestAttributesEnabled="true" buffered="false"/>
      </Host>
    </Engine>
  </Service>
</Server>
END
# Absolute redirects show the scheme that Tomcat assumes.
echo '<Context useRelativeRedirects="false"/>' >/etc/tomcat10/context.xml
exec /usr/lib/jvm/default-java/bin/java -XX:TieredStopAtLevel=1 -cp '/usr/share/tomcat10/bin/*' \
    -Dcatalina.home=/usr/share/tomcat10 -Dcatalina.base=/var/lib/tomcat10 org.apache.catalina.startup.Bootstrap
